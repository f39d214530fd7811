//! Checks the dependency rules of ARCHITECTURE.md.

mod uses;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use self::uses::{home, uses};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The source files of a folder, with their paths from the root of the repository.
fn sources(folder: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
                found.push((name, std::fs::read_to_string(path).unwrap()));
            }
        }
    }
    assert!(!found.is_empty(), "{folder}");
    found
}

/// Whether a text refers to a crate, other than as the suffix of another name or path.
fn names(text: &str, library: &str) -> bool {
    let path = format!("{library}::");
    text.match_indices(&path).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        before.is_none_or(|before| !before.is_alphanumeric() && !matches!(before, '_' | ':'))
    })
}

#[test]
fn each_library_is_used_only_in_its_designated_folder() {
    let homes = [
        ("openraft", "shard/src/replication/raft"),
        ("fjall", "storage/src"),
        ("zenoh", "transport/src"),
        ("zenoh_transport", "transport/src"),
    ];
    for (library, home) in homes {
        let all = ["storage/src", "transport/src", "shard/src", "node/src", "node/bench/src"]
            .into_iter()
            .flat_map(sources);
        let (inside, outside): (Vec<_>, Vec<_>) =
            all.filter(|(_, text)| names(text, library)).partition(|(path, _)| path.starts_with(home));
        assert!(!inside.is_empty(), "{library} is not in {home}");
        let outside: Vec<String> = outside.into_iter().map(|(path, _)| path).collect();
        assert!(outside.is_empty(), "{library} belongs to {home}, not to {outside:?}");
    }
}

#[test]
fn the_hidden_api_of_fjall_is_used_only_in_its_workarounds() {
    let hidden = [
        "AbstractTree",
        ".supervisor",
        ".into_config(",
        ".worker_threads_unchecked(",
        "rotate_memtable",
        "sealed_memtable_count",
        "table_count(",
        "major_compact",
    ];
    for (path, text) in sources("storage/src") {
        let used: Vec<_> = hidden.iter().filter(|name| text.contains(**name)).collect();
        assert!(
            used.is_empty() || path.starts_with("storage/src/data/fjall/workarounds/"),
            "{path} uses {used:?}"
        );
    }
}

#[test]
fn dependencies_go_down_only() {
    let below = [
        ("storage/src", vec!["odgm_transport", "odgm_shard", "odgm_node"]),
        ("transport/src", vec!["odgm_storage", "odgm_shard", "odgm_node"]),
        ("shard/src", vec!["odgm_node"]),
    ];
    for (folder, above) in below {
        for (path, text) in sources(folder) {
            let named: Vec<_> = above.iter().filter(|library| names(&text, library)).collect();
            assert!(named.is_empty(), "{path} names {named:?}");
        }
    }
}

#[test]
fn code_without_network_access_is_synchronous() {
    for folder in
        ["storage/src", "shard/src/object", "shard/src/state", "shard/src/protocol", "shard/src/cluster"]
    {
        for (path, text) in sources(folder) {
            assert!(!text.contains("async fn"), "{path} has an async function");
        }
    }
}

#[test]
fn no_files_form_an_import_cycle() {
    let shard = ["client", "cluster", "protocol", "replication", "shard", "sim", "state"]
        .map(|part| format!("crate::{part}"));
    let others =
        ["node/src", "node/bench/src", "storage/src", "transport/src"].map(|folder| (folder, "crate"));
    for (folder, part) in others.into_iter().chain(shard.iter().map(|part| ("shard/src", part.as_str()))) {
        let files = uses(folder);
        let modules = files.iter().filter(|(module, _)| module.starts_with(part));
        let mut left: BTreeMap<String, BTreeSet<String>> = modules
            .map(|(module, uses)| {
                let used = uses.takes.iter().map(|path| home(&files, path));
                (module.clone(), used.filter(|used| used != module && used.starts_with(part)).collect())
            })
            .collect();
        assert!(!left.is_empty(), "{folder} has no {part}");
        // A module that imports none of the remaining modules is not part of a cycle.
        while let Some(free) = left.iter().find(|(_, used)| used.is_empty()).map(|(module, _)| module.clone())
        {
            left.remove(&free);
            left.values_mut().for_each(|used| _ = used.remove(&free));
        }
        assert!(left.is_empty(), "an import cycle in {folder}, and the files that depend on it: {left:#?}");
    }
}

#[test]
fn a_client_compiles_neither_consensus_nor_a_storage_engine() {
    let crates = |features: &[&str]| -> BTreeSet<String> {
        let arguments =
            ["tree", "--offline", "--package", "odgm", "--edges", "normal,build", "--prefix", "none"];
        let tree =
            Command::new(env!("CARGO")).current_dir(root()).args(arguments).args(features).output().unwrap();
        assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
        let lines = String::from_utf8(tree.stdout).unwrap();
        lines.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
    };
    let (node, client) = (crates(&[]), crates(&["--no-default-features"]));
    for library in ["openraft", "fjall", "zstd"] {
        assert!(node.contains(library) && !client.contains(library), "{library}");
    }
}
