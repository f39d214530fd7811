//! Configuration: layers, value formats, and an invalid value for every key.

use std::time::Duration;

use odgm_node_daemon::config::{
    ConfigErrors, Configuration, LoadedConfiguration, Period, PeriodRange, Setting, Size,
};

fn settings(given: &[&str]) -> Vec<Setting> {
    given.iter().map(|text| text.parse().unwrap()).collect()
}

fn load(yaml: &str, environment: &[(&str, &str)], set: &[&str]) -> Result<LoadedConfiguration, ConfigErrors> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("odgm.yaml");
    std::fs::write(&path, yaml).unwrap();
    let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Configuration::load(Some(&path), environment, &settings(set))
}

#[test]
fn the_documented_defaults_apply_without_any_layer() {
    let config = Configuration::load(None, [], &[]).unwrap().config;
    let documented = r"
        node:      { name: odgm-0, data_dir: ./odgm-data, zone: '' }
        cluster:   { name: odgm, root: odgm, listen: [tcp/127.0.0.1:7448], peers: [], expected_nodes: 1, bootstrap: odgm-0, secret_file: '' }
        zenoh:     { mode: peer, listen: [tcp/127.0.0.1:7447], connect: [], config: {} }
        http:      { listen: 127.0.0.1:8090 }
        storage:
          log:      { backend: append_log, sync: batch, segment_bytes: 64MiB, max_entries: 100000 }
          snapshot: { backend: compressed_file, compression: zstd, level: 1, retain: { strategy: latest, count: 3, age: 7d, bytes: 10GiB } }
          data:     { backend: fjall, sync: always, cache_bytes: 64MiB, write_buffer_bytes: 256MiB, max_bytes: 512MiB }
          health_interval: 10s
        raft:      { heartbeat: 100ms, election: 400ms..600ms }
        limits:    { value_bytes: 8MiB, inflight_bytes: 64MiB, rid_window: 60s, replicas_per_node: 4096 }
        collections: [ { name: default, partitions: 4, replication: raft } ]";
    assert_eq!(load(documented, &[], &[]).unwrap().config, config);
    assert_eq!(config, Configuration::default());
}

#[test]
fn the_printed_configuration_round_trips() {
    let config = load("{}", &[], &["limits.value_bytes=1000000", "raft.heartbeat=150ms"]).unwrap().config;
    assert_eq!(load(&config.to_yaml(), &[], &[]).unwrap().config, config);
}

#[test]
fn later_layers_override_only_the_keys_they_set() {
    let yaml = "cluster: {name: file, root: file}\nnode: {zone: file}";
    let config =
        load(yaml, &[("ODGM_CLUSTER__NAME", "env"), ("ODGM_NODE__ZONE", "env")], &["node.zone=flag"])
            .unwrap()
            .config;
    assert_eq!(config.cluster.root, "file");
    assert_eq!(config.cluster.name, "env");
    assert_eq!(config.node.zone, "flag");
    assert_eq!(config.cluster.expected_nodes, 1);
}

#[test]
fn environment_variables_are_parsed_as_the_type_of_their_key() {
    let config = load(
        "",
        &[
            ("ODGM_NODE__NAME", "7"),
            ("ODGM_ZENOH__LISTEN", "tcp/0.0.0.0:1, tcp/[::1]:2"),
            ("ODGM_ZENOH__CONFIG__TRANSPORT__LINK__TX__LEASE", "777"),
            ("ODGM_LIMITS__VALUE_BYTES", "4096"),
            ("ODGM_STORAGE__SNAPSHOT__LEVEL", "3"),
        ],
        &[
            "cluster.expected_nodes=3",
            "cluster.peers=[tcp/a:1, tcp/b:2]",
            "collections=[{name: a, replicas: 3}, {name: b}]",
        ],
    )
    .unwrap()
    .config;
    assert_eq!(config.node.name, "7");
    assert_eq!(config.zenoh.listen, ["tcp/0.0.0.0:1", "tcp/[::1]:2"]);
    assert_eq!(config.zenoh.config["transport"]["link"]["tx"]["lease"], 777);
    assert_eq!(config.limits.value_bytes, Size(4096));
    assert_eq!(config.storage.snapshot.level, 3);
    assert_eq!(config.cluster.peers, ["tcp/a:1", "tcp/b:2"]);
    assert_eq!(config.collections[0].replicas, Some(3));
    assert_eq!(config.collections[1].name, "b");
}

#[test]
fn sizes_and_durations_accept_every_documented_format() {
    for (form, bytes) in [("2MiB", 2 << 20), ("2Mi", 2 << 20), ("2MB", 2_000_000), ("2048", 2048)] {
        let config = load(&format!("limits: {{value_bytes: {form}}}"), &[], &[]).unwrap().config;
        assert_eq!(config.limits.value_bytes, Size(bytes), "{form}");
    }
    for (form, milliseconds) in [("1500ms", 1500), ("30s", 30_000), ("1d", 86_400_000)] {
        let config = load(&format!("limits: {{rid_window: {form}}}"), &[], &[]).unwrap().config;
        assert_eq!(config.limits.rid_window, Period(Duration::from_millis(milliseconds)), "{form}");
    }
    // Segments consist of whole blocks, so a size in powers of ten is rounded down.
    let config = load("storage: {log: {segment_bytes: 1GB}}", &[], &[]).unwrap().config;
    assert_eq!(config.storage_options().log.options.segment_bytes, 999_997_440);
    let config = load("raft: {election: 1s..1500ms}", &[], &[]).unwrap().config;
    assert_eq!(config.raft.election, PeriodRange::from_millis(1000, 1500));
}

#[test]
fn a_variable_without_a_nested_key_is_ignored_with_a_warning() {
    let others =
        [("ODGM_CONNECT", "localhost:7447"), ("ODGM_PORT", "tcp://10.0.0.1:7447"), ("OTHER__X", "1")];
    let loaded = load("", &others, &[]).unwrap();
    assert_eq!(loaded.config, Configuration::default());
    assert_eq!(loaded.warnings.len(), 1);
    assert!(loaded.warnings[0].contains("ODGM_PORT"), "{:?}", loaded.warnings);
}

#[test]
fn a_top_level_key_can_also_be_set_by_an_environment_variable() {
    let collections = "[{name: a, partitions: 2}, {name: b}]";
    for text in [collections, "- name: a\n  partitions: '2'\n- name: b\n"] {
        let loaded = load("", &[("ODGM_COLLECTIONS", text), ("ODGM_NODE", "{name: n}")], &[]).unwrap();
        let names: Vec<_> = loaded.config.collections.iter().map(|spec| spec.name.as_str()).collect();
        assert_eq!((names, loaded.config.collections[0].partitions), (vec!["a", "b"], 2));
        assert_eq!((loaded.config.node.name.as_str(), loaded.warnings.len()), ("n", 0));
    }
    let error = load("", &[("ODGM_COLLECTIONS", "a,b")], &[]).unwrap_err().to_string();
    assert!(error.contains("collections[0]") && error.contains("ODGM_COLLECTIONS"), "{error}");
    // The variables that Kubernetes sets for a service named odgm, and an unrelated user variable.
    let links = [
        ("ODGM_PORT", "tcp://10.0.0.1:7447"),
        ("ODGM_PORT_7447_TCP_ADDR", "10.0.0.1"),
        ("ODGM_SERVICE_HOST", "10.0.0.1"),
        ("ODGM_HTTP_SERVICE_HOST", "10.0.0.1"),
        ("ODGM_NODE", "worker-3"),
    ];
    let loaded = load("", &links, &[]).unwrap();
    assert_eq!((loaded.config, loaded.warnings.len()), (Configuration::default(), links.len()));
}

#[test]
fn a_file_is_read_in_the_encodings_of_common_editors() {
    let plain = "storage: {log: {sync: always, max_entries: 20000}}\r\nlimits: {value_bytes: 4096}\r\n\
                 collections: [{name: ü1, replicas: 1, replication: mst, events: {enabled: false}}]\r\n"
        .replace("ü", "u");
    let meant = load(&plain, &[], &[]).unwrap().config;
    let quoted = plain
        .replace("always", "ALWAYS")
        .replace("20000", "\"20000\"")
        .replace("4096", "'4096'")
        .replace("replicas: 1", "replicas: '1'")
        .replace("mst", "MST")
        .replace("false", "\"false\"");
    assert_ne!(quoted, plain);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("odgm.yaml");
    for text in [plain, quoted] {
        let marked = format!("\u{feff}{text}");
        let utf_16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for bytes in
            [text.clone().into(), marked.clone().into(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)]
        {
            std::fs::write(&path, bytes).unwrap();
            let read =
                Configuration::load(Some(&path), [], &[]).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(read.config, meant, "{text}");
        }
    }
    let given = [("ODGM_STORAGE__LOG__SYNC", "Always"), ("ODGM_STORAGE__LOG__MAX_ENTRIES", "\"20000\"")];
    assert_eq!(load("", &given, &[]).unwrap().config.storage, meant.storage);
    let set = load("", &[], &["storage.log.sync=ALWAYS", "storage.log.max_entries='20000'"]).unwrap();
    assert_eq!(set.config.storage, meant.storage);
}

#[test]
fn errors_report_the_line_number() {
    for (yaml, line) in [
        ("node:\n  name: a\nlimits:\n  replicas_per_node: \"many\"\n", 4),
        ("node:\n  name: a\n  nmae:\n    b: 1\n", 3),
        ("collections:\n- name: a\n- name: b\n  partitions: 0\n", 3),
        ("collections:\n- name: a\n- name: b\n  replication: paxos\n", 4),
        ("{\n\"raft\": {\n\"heartbeat\": 1}}", 3),
    ] {
        let error = load(yaml, &[], &[]).map(|_| ()).expect_err(yaml).to_string();
        assert!(error.contains(&format!("odgm.yaml, line {line})")), "{yaml}: {error}");
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("odgm.yaml");
    std::fs::write(&path, b"node:\n  zone: caf\xe9\n").unwrap();
    let error = Configuration::load(Some(&path), [], &[]).unwrap_err().to_string();
    assert!(error.contains("line 2") && error.contains("UTF-8") && error.contains("odgm.yaml"), "{error}");
}

#[test]
fn ineffective_zenoh_keys_are_rejected_by_name() {
    for (config, key) in [
        ("{transport: {auth: {pubkey: {key_size: 512}}}}", "zenoh.config.transport.auth.pubkey = "),
        ("{transport: {unicast: {lowlatency: true}}}", "zenoh.config.transport.unicast.lowlatency = "),
        ("{plugins: {rest: {http_port: 8000}}}", "zenoh.config.plugins = "),
        ("{transport: {auth: {usrpwd: {dictionary_file: f}}}}", "zenoh.config.transport.auth.usrpwd = "),
    ] {
        let yaml = format!("cluster: {{expected_nodes: 3, bootstrap: odgm-0}}\nzenoh: {{config: {config}}}");
        let error = load(&yaml, &[], &[]).map(|_| ()).expect_err(config).to_string();
        assert!(error.starts_with(key), "{error}");
    }
    let alone =
        load("zenoh: {config: {transport: {auth: {usrpwd: {dictionary_file: f}}}}}", &[], &[]).unwrap();
    assert_eq!(alone.warnings, Vec::<String>::new());
    let warnings = |zenoh: &str| load(&format!("zenoh: {{{zenoh}}}"), &[], &[]).unwrap().warnings.join(" ");
    assert_eq!(warnings("listen: [tls/127.0.0.1:7447]"), "");
    let mesh = "listen: [tls/127.0.0.1:7447], connect: [tls/a:7447]";
    assert!(!warnings(mesh).contains("zenoh's own TLS link"));
    assert!(warnings(&format!("{mesh}, relay_tcp: false")).contains("zenoh's own TLS link"));
}

#[test]
fn a_missing_space_after_a_colon_does_not_silently_drop_the_setting() {
    let errors = load("http: {token_file:/etc/token}", &[], &[]).unwrap_err().to_string();
    assert!(errors.contains("http.token_file:") && errors.contains("unknown key"), "{errors}");
}

#[test]
fn an_empty_section_keeps_its_defaults() {
    assert_eq!(load("node:\nzenoh:\n  connect:\n", &[], &[]).unwrap().config, Configuration::default());
}

#[test]
fn a_single_node_bootstraps_its_cluster_under_its_own_name() {
    assert_eq!(load("node: {name: a}", &[], &[]).unwrap().config.cluster.bootstrap, "a");
    let error = load("node: {name: a}\ncluster: {bootstrap: b}", &[], &[]).unwrap_err().to_string();
    assert!(error.starts_with("cluster.bootstrap = \"b\": "), "{error}");
}

/// Every key, with a value of the wrong type and, where one exists, an invalid value of the right type.
const WRONG: &[(&str, &str, Option<&str>)] = &[
    ("node.name", "[1]", Some("a/b")),
    ("node.data_dir", "{}", Some("''")),
    ("node.zone", "[1]", Some(r#""\u0007""#)),
    ("node.installation", "[1]", Some(r#""\u0007""#)),
    ("cluster.name", "3", Some("''")),
    ("cluster.root", "true", Some("a//b")),
    ("cluster.listen", "tcp/127.0.0.1:1", Some("[]")),
    ("cluster.peers", "7", Some("[nonsense]")),
    ("cluster.expected_nodes", "three", Some("0")),
    ("cluster.bootstrap", "[]", Some("else")),
    ("cluster.auto_join", "maybe", None),
    ("cluster.secret_file", "{}", None),
    ("cluster.check_interval", "60", None),
    ("cluster.upgrade", "7", Some("never")),
    ("zenoh.mode", "7", Some("mesh")),
    ("zenoh.without_majority", "7", Some("leave")),
    ("zenoh.backlog_bytes", "[]", Some("1MiB")),
    ("zenoh.relay_tcp", "[]", None),
    ("zenoh.listen", "7", Some("[tcp/127.0.0.1]")),
    ("zenoh.connect", "{}", Some("[http/a:1]")),
    ("zenoh.config", "[1]", Some("{transprot: 1}")),
    ("access", "7", Some("{}")),
    ("access", "null", Some("{users: {}}")),
    ("access.users", "7", Some("{a/b: {password: 12345678, roles: [reader]}}")),
    ("access.users.a", "7", Some("{roles: [reader]}")),
    ("access.users.a", "null", Some("{password: long enough}")),
    ("access.users.a.password", "12345678", Some("short")),
    ("access.certificates", "7", Some("{gate: [reader]}")),
    ("access.roles", "[]", Some("{reader: [{collections: [a], allow: [read]}]}")),
    ("http.listen", "8090", Some("localhost")),
    ("http.token_file", "{}", None),
    ("http.data", "maybe", None),
    ("http.hosts", "7", Some("['grid.example:8090']")),
    ("http.origins", "7", Some("['*']")),
    ("http.certificate_file", "{}", None),
    ("http.key_file", "{}", Some("http.key")),
    ("http.trust_localhost", "maybe", None),
    ("http.limits.connections", "many", Some("0")),
    ("http.limits.event_streams", "many", Some("0")),
    ("http.limits.lists", "many", Some("0")),
    ("http.limits.waits", "many", Some("0")),
    ("http.limits.body_bytes", "big", Some("1KiB")),
    ("http.limits.response_bytes", "big", Some("1KiB")),
    ("storage.log.backend", "1", Some("rocksdb")),
    ("storage.log.sync", "true", Some("never")),
    ("storage.log.segment_bytes", "[]", Some("1KiB")),
    ("storage.log.segment_bytes", "[]", Some("2GB")),
    ("storage.log.max_entries", "many", Some("0")),
    ("storage.log.cache_bytes", "[]", Some("1KiB")),
    ("storage.snapshot.backend", "1", Some("s3")),
    ("storage.snapshot.compression", "9", Some("brotli")),
    ("storage.snapshot.level", "best", Some("99")),
    ("storage.snapshot.retain.strategy", "1", Some("oldest")),
    ("storage.snapshot.retain.count", "few", Some("0")),
    ("storage.snapshot.retain.age", "7", Some("0s")),
    ("storage.snapshot.retain.bytes", "lots", Some("1")),
    ("storage.data.backend", "1", Some("redb")),
    ("storage.data.sync", "1", Some("batch")),
    ("storage.data.cache_bytes", "-5", Some("1KiB")),
    ("storage.data.write_buffer_bytes", "64 bananas", Some("1KiB")),
    ("storage.data.max_bytes", "[]", Some("1KiB")),
    ("storage.health_interval", "10", Some("0s")),
    ("storage.salvage", "always", None),
    ("storage.memory_bytes", "lots", Some("1KiB")),
    ("raft.heartbeat", "100", Some("0s")),
    ("raft.reads", "1", Some("follower")),
    ("raft.election", "500ms", Some("600ms..400ms")),
    ("raft.election", "500ms", Some("100ms..150ms")),
    ("limits.value_bytes", "big", Some("1GiB")),
    ("limits.inflight_bytes", "big", Some("1KiB")),
    ("limits.rid_window", "60", Some("1ms")),
    ("limits.slow_request", "100", None),
    ("limits.replicas_per_node", "all", Some("0")),
    ("files.grace", "60", Some("1ms")),
];

/// Formats the key `a.b.c` and a value as nested YAML.
fn nested(key: &str, value: &str) -> String {
    let steps: Vec<_> = key.split('.').collect();
    let open: String = steps.iter().map(|step| format!("{{{step}: ")).collect();
    format!("{open}{value}{}", "}".repeat(steps.len()))
}

#[test]
fn every_invalid_key_is_reported_with_its_name_value_source_and_allowed_values() {
    for (key, mistyped, impossible) in WRONG {
        for value in [Some(*mistyped), *impossible].into_iter().flatten() {
            let yaml = nested(key, value);
            let error = load(&yaml, &[], &[]).map(|_| ()).expect_err(&yaml).to_string();
            assert!(error.starts_with(key), "{yaml}: {error}");
            assert!(error.contains("odgm.yaml"), "{yaml}: {error}");
            assert!(error.lines().all(|line| line.contains(" = ")), "{yaml}: {error}");
            let line = error.lines().next().unwrap();
            let stated = ["allowed", "expected", "refused", "unknown", "must", "require", "duplicate"];
            assert!(stated.iter().any(|word| line.contains(word)), "{yaml}: {error}");
        }
    }
}

#[test]
fn the_table_of_wrong_values_covers_every_key() {
    fn leaves(prefix: &str, value: &yaml_serde::Value, into: &mut Vec<String>) {
        match value.as_mapping() {
            Some(map) if !map.is_empty() => {
                for (key, value) in map {
                    leaves(&format!("{prefix}.{}", key.as_str().unwrap()), value, into);
                }
            }
            _ => into.push(prefix.trim_start_matches('.').to_owned()),
        }
    }
    let mut keys = Vec::new();
    leaves("", &yaml_serde::from_str(&Configuration::default().to_yaml()).unwrap(), &mut keys);
    keys.retain(|key| key != "collections");
    for key in keys {
        assert!(WRONG.iter().any(|(tried, ..)| *tried == key), "{key} is not tried");
    }
}

#[test]
fn invalid_collections_are_rejected_by_name() {
    for (yaml, expected) in [
        ("collections: 7", "collections = 7: found a number, expected a list"),
        ("collections: [7]", "collections[0] = 7: found a number, expected a map of keys"),
        ("collections: [{partitions: 4}]", "collections[0].name"),
        ("collections: [{name: a, size: 7}]", "collections[0].size = 7"),
        ("collections: [{name: a, partitions: x}]", "collections[0].partitions = \"x\""),
        ("collections: [{name: a}, {name: B}]", "collections[1]"),
        ("collections: [{name: a, partitions: 0}]", "partitions is 0"),
        ("collections: [{name: a, replicas: 3}]", "collections[0].replicas = 3"),
        ("collections: [{name: a, replication: paxos}]", "collections[0].replication = \"paxos\""),
        ("collections: [{name: a, replication: none, replicas: 2}]", "must be 1 for replication none"),
        ("collections: [{name: a}, {name: a}]", "collections[1].name = \"a\": duplicate collection name"),
    ] {
        let error = load(yaml, &[], &[]).map(|_| ()).expect_err(yaml).to_string();
        assert!(error.contains(expected), "{yaml}: {error}");
    }
}

#[test]
fn the_access_variable_is_never_ignored() {
    let section = "{users: {alice: {password: password of alice, roles: [admin]}}}";
    assert!(load("", &[("ODGM_ACCESS", section)], &[]).unwrap().config.access.is_some());
    for malformed in ["{users: ", "on", ""] {
        let error = load("", &[("ODGM_ACCESS", malformed)], &[]).unwrap_err().to_string();
        assert!(error.starts_with("access") && error.contains("ODGM_ACCESS"), "{error}");
    }
}

#[test]
fn a_password_in_a_variable_is_text() {
    for (given, meant) in
        [("abcdefgh #ijkl", "abcdefgh #ijkl"), ("123456789", "123456789"), ("'[abcdefgh]'", "[abcdefgh]")]
    {
        let variables =
            [("ODGM_ACCESS__USERS__A__PASSWORD", given), ("ODGM_ACCESS__USERS__A__ROLES", "[admin]")];
        let access = load("", &variables, &[]).unwrap().config.access.unwrap();
        assert_eq!(access.users["a"].password, meant.to_owned().into(), "{given}");
    }
}

#[test]
fn an_unknown_key_is_rejected_with_its_path_and_the_known_keys() {
    for (yaml, key) in [("nod: 1", "nod"), ("storage: {log: {snyc: batch}}", "storage.log.snyc")] {
        let error = load(yaml, &[], &[]).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("{key} = ")) && error.contains("unknown key, expected one of"),
            "{error}"
        );
    }
    let error = load("", &[("ODGM_STORAGE__LOGS__SYNC", "none")], &[]).unwrap_err().to_string();
    assert!(error.starts_with("storage.logs") && error.contains("ODGM_STORAGE__LOGS__SYNC"), "{error}");
    let error = load("", &[], &["raft.hartbeat=1s"]).unwrap_err().to_string();
    assert!(error.contains("raft.hartbeat = \"1s\"") || error.contains("--set raft.hartbeat=1s"), "{error}");
}

#[test]
fn an_error_names_the_layer_that_supplied_the_invalid_value() {
    let error = load("limits: {rid_window: 30s}", &[("ODGM_LIMITS__RID_WINDOW", "0s")], &[]).unwrap_err();
    assert_eq!(error.0[0].source.as_deref(), Some("environment variable ODGM_LIMITS__RID_WINDOW"));
    assert_eq!(error.0[0].value.as_deref(), Some("\"0s\""));
    let error = load("", &[], &["raft.heartbeat=soon"]).unwrap_err();
    assert_eq!(error.0[0].source.as_deref(), Some("--set raft.heartbeat=soon"));
    let error = load("cluster: {listen: [tcp/a:1, nonsense]}", &[], &[]).unwrap_err();
    assert_eq!(error.0[0].key, "cluster.listen[1]");
}

#[test]
fn a_malformed_file_is_rejected_with_a_one_line_error() {
    for yaml in ["node: [", "node: {name: a}\nnode: {name: b}", "- a\n- b", "just text"] {
        let error = load(yaml, &[], &[]).map(|_| ()).expect_err(yaml).to_string();
        assert!(error.contains("odgm.yaml") && error.lines().count() == 1, "{yaml}: {error}");
    }
    let missing = Configuration::load(Some("/nowhere/odgm.yaml".as_ref()), [], &[]).unwrap_err().to_string();
    assert!(missing.contains("/nowhere/odgm.yaml"), "{missing}");
}

#[test]
fn a_setting_without_a_key_or_value_is_rejected() {
    for text in ["", "a", "=1", "a..b=1", ".a=1"] {
        assert!(text.parse::<Setting>().is_err(), "{text}");
    }
}

#[test]
fn a_configuration_built_in_code_gets_the_same_validation() {
    let mut config = Configuration::default();
    assert_eq!(config.validate(), Ok(()));
    config.limits.value_bytes = Size::mib(9);
    let error = config.validate().unwrap_err().to_string();
    assert_eq!(error, "limits.value_bytes = \"9MiB\": must be between 1B and 8MiB");
}
