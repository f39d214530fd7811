//! The configuration types of version 0.2.0 keep their fields, and lose no setting silently.

use odgm_node_daemon::config::{ClusterOptions, Configuration, HttpOptions, Loaded, NodeConfig};

#[test]
fn a_program_may_list_all_fields() {
    let settings = [
        "cluster.name=site",
        "cluster.check_interval=1h",
        "http.hosts=[grid.example]",
        "collections=[{name: fleet, replicas: 1, capture: [{keys: 'fleet/**'}]}]",
    ]
    .map(|it| it.parse().unwrap());
    let Loaded { config, warnings: _ } = NodeConfig::load(None, [], &settings).unwrap();
    let NodeConfig { node, cluster, zenoh, access, http, storage, raft, limits, collections, captures } =
        config;
    let ClusterOptions {
        name,
        root,
        listen,
        peers,
        expected_nodes,
        bootstrap,
        auto_join,
        secret_file,
        check_interval,
    } = cluster;
    let cluster = ClusterOptions {
        name,
        root,
        listen,
        peers,
        expected_nodes,
        bootstrap,
        auto_join,
        secret_file,
        check_interval,
    };
    let HttpOptions { listen, token_file, data, hosts, certificate_file, key_file } = http;
    let http = HttpOptions { listen, token_file, data, hosts, certificate_file, key_file };
    let config =
        NodeConfig { node, cluster, zenoh, access, http, storage, raft, limits, collections, captures };
    assert_eq!(yaml_serde::from_str::<NodeConfig>(&config.to_yaml()).unwrap(), config);
    assert_eq!(Configuration::from(config), Configuration::load(None, [], &settings).unwrap().config);
}

#[test]
fn a_later_setting_is_refused_by_its_key() {
    for (setting, key) in [
        ("cluster.upgrade=manual", "cluster.upgrade"),
        ("http.origins=['https://dash.example']", "http.origins"),
        (
            "collections=[{name: a, replicas: 1}, {name: b, replicas: 1, storage: memory}]",
            "collections[1].storage",
        ),
    ] {
        let settings = [setting.parse().unwrap()];
        let yaml = Configuration::load(None, [], &settings).unwrap().config.to_yaml();
        assert_eq!(NodeConfig::load(None, [], &settings).unwrap_err().0[0].key, key);
        let error = yaml_serde::from_str::<NodeConfig>(&yaml).unwrap_err().to_string();
        assert!(error.contains(key), "{error}");
    }
}

#[test]
fn the_http_limits_of_a_small_machine_are_accepted() {
    let settings = ["http.limits.body_bytes=16MiB".parse().unwrap()];
    assert_eq!(NodeConfig::load(None, [], &settings).unwrap().config, NodeConfig::default());
}
