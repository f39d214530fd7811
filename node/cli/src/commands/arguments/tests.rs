//! That the forms which the documents show are understood, and wrong ones are not.

use std::path::Path;

use clap::CommandFactory;
use clap::error::ErrorKind;

use super::{Cli, Command, Node};

fn read(parts: &[&str]) -> Result<Cli, clap::Error> {
    Cli::read(["odgm"].iter().chain(parts).map(Into::into))
}

/// The value that a put takes, with its ttl.
fn put(parts: &[&str]) -> (String, Option<String>) {
    match read(parts).unwrap_or_else(|error| panic!("{parts:?}: {error}")).command {
        Command::Put(put) => (put.value.unwrap_or_default(), put.ttl),
        other => panic!("{parts:?}: {other:?}"),
    }
}

#[test]
fn the_arguments_are_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn every_documented_form_parses() {
    for line in [
        "start",
        "start --config f.yaml --set node.name=a --set zenoh.listen=tcp/[::]:7447",
        "get users/alice",
        "get users/alice/name --connect tcp/10.0.0.1:7447 -o json",
        "--connect tcp/10.0.0.1:7447,tcp/10.0.0.2:7447 get users/alice",
        "put users/alice VALUE",
        "put users/alice -",
        "put users/n -5",
        "put users/alice --file f",
        "put users/alice v --if-revision 7 --encoding text/plain",
        "delete users/alice",
        "delete users/* --yes",
        "increment n/a --by -2",
        "touch users/alice --ttl 30s",
        "list users",
        "list users/alice/** --limit 10",
        "watch users --from 7",
        "watch users/a$*",
        "txn users --file -",
        "meta users",
        "collection create users --partitions 8 --replicas 3",
        "collection update users --file f",
        "collection list",
        "collection describe users",
        "collection delete users",
        "cluster status",
        "node list",
        "node drain a",
        "node undrain a",
        "node remove a",
        "node replace a",
        "shard status users/3",
        "shard transfer users/3 --to b",
        "shard snapshot users/3",
        "shard compact users/3",
        "snapshot list users/3",
        "snapshot export users/3 f",
        "snapshot import f users --overwrite",
        "snapshot verify f",
        "bench kv --json",
        "bench kv --clients 1,64 --size 1024",
        "bench events --json",
        "bench events --parts behind,fanout --sessions 20 --subscribers 50 --changes 100000 --kill",
        "bench storage",
        "bench storage --quick --json --dir d",
        "bench snapshot",
        "config show",
        "config check --config f.yaml",
        "access test alice users/a$* write --config f.yaml",
        "get users/alice --user alice --password-file f --cacert ca --cert c --key k",
        "doctor --data d",
        "doctor --data d --json --repair",
        "doctor --data d --migrate log=fjall",
        "doctor --data d --migrate snapshot=memory_snapshot",
        "doctor --data d --migrate data=memory",
    ] {
        if let Err(error) = read(&line.split(' ').collect::<Vec<_>>()) {
            panic!("odgm {line}: {error}");
        }
    }
}

/// A line of the chart with something in the place of each template.
fn filled(line: &str) -> String {
    let mut parts = line.split("{{");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (template, rest) = part.split_once("}}").unwrap_or((part, ""));
        text.push_str(match template.trim() {
            "$object" => "default/object",
            _ if text.ends_with(':') => "7447",
            // The pod's name comes from the environment.
            _ if text.ends_with("--delay=") => "5 --pod=grid-odgm-0",
            _ => "grid-odgm:7447",
        });
        text.push_str(rest);
    }
    text
}

#[test]
fn commands_of_the_chart_parse() {
    let chart = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../helm");
    for (file, expected) in [
        ("README.md", 6),
        ("templates/NOTES.txt", 2),
        ("templates/config-check.yaml", 1),
        ("templates/statefulset.yaml", 2),
        ("templates/tests/put-get.yaml", 2),
    ] {
        let text = std::fs::read_to_string(chart.join(file)).unwrap();
        let mut found = 0;
        for line in text.lines().map(filled) {
            let line = line.split(" # ").next().unwrap_or_default().trim();
            let listed = line.strip_prefix("args: [").or_else(|| line.strip_prefix("command: [odgm,"));
            let listed = listed.and_then(|line| line.strip_suffix(']'));
            let typed = line.strip_prefix("odgm ").or_else(|| Some(line.split_once("-- odgm ")?.1));
            let Some(command) = listed.or(typed) else { continue };
            let command = command.replace(',', " ");
            found += 1;
            if let Err(error) = read(&command.split_whitespace().collect::<Vec<_>>()) {
                panic!("{file}: odgm {command}: {error}");
            }
        }
        assert_eq!(found, expected, "{file}");
    }
}

#[test]
fn endpoint_without_a_protocol_defaults_to_tcp() {
    let connect = |text| read(&["--connect", text, "meta", "c"]).map(|cli| cli.common.connect);
    let given = "localhost:7447,[::1]:7447,tls/node.example:7447,unixsock-stream//run/odgm";
    let meant =
        ["tcp/localhost:7447", "tcp/[::1]:7447", "tls/node.example:7447", "unixsock-stream//run/odgm"];
    assert_eq!(connect(given).unwrap(), meant);
    let given = "site,10.0.0.1,[::1],tcp://site:1/,tls://site,quic/site,tcp/site:1#iface=lo";
    let meant = "tcp/site:7447,tcp/10.0.0.1:7447,tcp/[::1]:7447,tcp/site:1,tls/site:7447,quic/site:7447,\
                 tcp/site:1#iface=lo";
    assert_eq!(connect(given).unwrap().join(","), meant);
    for missing in ["", "a:1,", "7447", "localhost:", "two words"] {
        assert!(connect(missing).unwrap_err().to_string().contains("tcp/10.0.0.1:7447"), "{missing}");
    }
}

#[test]
fn invalid_usage_is_rejected() {
    for line in [
        "",
        "gte users/alice",
        "get",
        "get users",
        "get users/*",
        "get Users/a",
        "put users/alice v --file f",
        "put users/alice v --if-absent --if-present",
        "put users/@a v",
        "increment n/a --by x",
        "list users//a",
        "shard status users",
        "shard status users/x",
        "shard status @system/0",
        "start --set a",
        "get users/a --timeout 3",
        "get users/a -o xml",
        "access test alice users/a fly",
        "bench storage --fast",
        "bench events --parts all",
        "bench storage 3",
        "bench storage --dir",
        "doctor --data d --migrate data=memory_log",
        "doctor --data d --migrate fjall",
        "doctor --data d --migrate log=fjall --repair",
    ] {
        let parts: Vec<&str> = line.split(' ').filter(|part| !part.is_empty()).collect();
        assert!(read(&parts).is_err(), "odgm {line}");
    }
}

#[test]
fn value_may_begin_with_any_character() {
    for value in ["-hello", "-Value", "-5", "-other", "-", "-o-", "--hello", "-hV", "-x y", "", "--a=b", "-ü"]
    {
        assert_eq!(put(&["put", "c/k", value]), (value.into(), None));
        let with =
            |parts: [&str; 5]| assert_eq!(put(&parts), (value.into(), Some("30s".into())), "{parts:?}");
        with(["put", "c/k", value, "--ttl", "30s"]);
        with(["put", "c/k", "--ttl", "30s", value]);
        with(["put", "--ttl", "30s", "c/k", value]);
        assert_eq!(put(&["put", "c/k", "--", value]), (value.into(), None));
    }
    for value in ["-h", "--help", "--ttl", "-o", "--"] {
        assert_eq!(put(&["put", "c/k", "--", value]), (value.into(), None));
    }
    // Options with their value in one part still are some.
    for options in [["-ojson", "v"], ["v", "-ojson"], ["-o=json", "v"], ["--output=json", "v"]] {
        let cli = read(&[&["put", "c/k"][..], &options].concat()).unwrap();
        assert_eq!(cli.common.output, crate::output::Format::Json, "{options:?}");
    }
}

#[test]
fn a_mistyped_option_is_no_value() {
    for (mistyped, meant) in [
        ("--fiel=x.json", "--file"),
        ("--tll=30s", "--ttl"),
        ("-ttl=30s", "--ttl"),
        ("--TTL", "--ttl"),
        ("--if_absent", "--if-absent"),
        ("--absent", "--if-absent"),
        ("--enc=text/plain", "--encoding"),
    ] {
        let error = read(&["put", "c/k", mistyped]).unwrap_err().to_string();
        assert!(error.contains(&format!("did you mean {meant}?")), "{error}");
        assert_eq!(put(&["put", "c/k", "--", mistyped]), (mistyped.into(), None));
    }
    for value in ["---\nkey: 1", "- file", "-red", "-----BEGIN KEY-----"] {
        assert_eq!(put(&["put", "c/k", value]), (value.into(), None));
    }
}

#[test]
fn an_option_of_another_command_or_program_is_no_value() {
    for option in
        ["--dry-run", "--prefix", "--yes", "--lease=12", "--prev-kv", "--if-exists", "--force", "-f", "-v"]
    {
        let error = read(&["put", "c/k", option]).unwrap_err().to_string();
        assert!(error.contains("Put -- before it"), "{error}");
        assert_eq!(put(&["put", "c/k", "--", option]), (option.into(), None));
    }
}

#[test]
fn prefixes_and_the_wildcards_of_the_shell_become_patterns() {
    for (line, pattern) in [
        ("list c/robot*", "robot$*"),
        ("list c/robot$*", "robot$*"),
        ("list c/*-1**/**", "$*-1$*/**"),
        ("list c/robot --prefix", "robot$*/**"),
        ("list --prefix c/robot*", "robot$*/**"),
        ("list c/robot/ --prefix", "robot/*/**"),
        ("list c/ --prefix", "*/**"),
        ("get c --prefix", "*/**"),
    ] {
        let Command::List(list) = read(&Vec::from_iter(line.split(' '))).unwrap().command else {
            panic!("{line}")
        };
        assert_eq!(list.pattern.pattern.as_deref(), Some(pattern), "{line}");
        assert_eq!(list.values, line.starts_with("get"), "{line}");
    }
}

#[test]
fn names_and_values_of_options_may_begin_with_a_dash() {
    let cli = read(&["node", "drain", "-hidden", "--rid", "-r"]).unwrap();
    let Command::Node(Node::Drain { name, rid }) = cli.command else { panic!("{:?}", cli.command) };
    assert_eq!((name.as_str(), rid.as_deref()), ("-hidden", Some("-r")));
    for line in [
        "get c/-hello",
        "increment c/n --by -2",
        "increment c/n --by=-2",
        "snapshot verify -file",
        "list c --index i --eq -5",
    ] {
        read(&line.split(' ').collect::<Vec<_>>()).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn help_is_printed_only_on_request() {
    let kind = |line: &str| read(&line.split(' ').collect::<Vec<_>>()).unwrap_err().kind();
    for line in [
        "-h",
        "--help",
        "put -h",
        "put --help",
        "help put",
        "get c/k -h",
        "node drain -h",
        "put c/k v --help",
    ] {
        assert!(matches!(kind(line), ErrorKind::DisplayHelp), "{line}: {:?}", kind(line));
    }
    assert_eq!(kind("-V"), ErrorKind::DisplayVersion);
    for line in [
        "-hello",
        "put c/k -h",
        "put c/k -V",
        "put c/k --help",
        "put c/k --version",
        "get -hello",
        "delete -hello/x",
        "delete c/k -hello",
        "list c -Values",
        "get c/k -hello",
        "put c/k v -hello",
        "increment -hello",
        "meta -hello",
        "put c/k v --tll 30s",
        "put c/k v --rid --ttl 30s",
    ] {
        let kind = kind(line);
        assert!(!matches!(kind, ErrorKind::DisplayHelp | ErrorKind::DisplayVersion), "{line}: {kind:?}");
    }
}
