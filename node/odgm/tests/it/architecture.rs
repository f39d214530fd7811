//! Checks the dependency rules of ARCHITECTURE.md.

mod uses;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use self::uses::{home, uses};

/// The source folders of the product's crates.
const PRODUCT: [&str; 12] = [
    "storage/base/src",
    "storage/src",
    "transport/src",
    "shard/protocol/src",
    "shard/client/src",
    "shard/state/src",
    "shard/server/src",
    "shard/sim/src",
    "node/mirror/src",
    "node/daemon/src",
    "node/bench/src",
    "node/cli/src",
];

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
        ("openraft", "shard/server/src/replication/raft"),
        ("fjall", "storage/src"),
        ("zenoh", "transport/src"),
        ("zenoh_transport", "transport/src"),
    ];
    for (library, home) in homes {
        let all = PRODUCT.into_iter().flat_map(sources);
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

/// Returns the lines of `cargo tree`, without the marks of repeated packages.
fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root()).args(["tree", "--offline", "--prefix", "none"]).args(arguments);
    let tree = cargo.output().unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let lines = String::from_utf8(tree.stdout).unwrap();
    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Returns the names of the crates that building a package compiles.
fn compiled_for(package: &str, features: &[&str]) -> BTreeSet<String> {
    let lines = tree(&[&["--package", package, "--edges", "normal,build"], features].concat());
    lines.iter().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn dependencies_go_down_only() {
    let forbidden = [
        ("odgm-storage", vec!["odgm-transport", "odgm-shard", "odgm-node"]),
        ("odgm-transport", vec!["odgm-storage", "odgm-shard", "odgm-node"]),
        ("odgm-shard-protocol", vec!["odgm-shard-client", "odgm-shard-server", "odgm-node"]),
        ("odgm-shard-client", vec!["odgm-shard-server", "odgm-node"]),
        ("odgm-shard-state", vec!["odgm-shard-client", "odgm-shard-server", "odgm-node"]),
        ("odgm-shard-server", vec!["odgm-shard-client", "odgm-node"]),
        ("odgm-node-mirror", vec!["odgm-node", "odgm-bench"]),
        ("odgm-node-daemon", vec!["odgm-node-cli", "odgm-bench"]),
    ];
    for (package, prefixes) in forbidden {
        let mut found = compiled_for(package, &[]);
        assert!(found.remove(package));
        found.retain(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        assert!(found.is_empty(), "{package} depends on {found:?}");
    }
}

#[test]
fn the_tests_of_every_crate_select_the_same_features_of_libraries() {
    let features = |selection: &[&str]| {
        let mut lines = tree(&[selection, &["--edges", "normal,build,dev", "--format", "{p} {f}"]].concat());
        lines.retain(|line| !line.is_empty() && !line.starts_with("odgm"));
        lines
    };
    let all = features(&["--workspace"]);
    let members = tree(&["--workspace", "--depth", "0"]);
    let members = members.iter().filter_map(|line| Some(line.split_once(' ')?.0));
    for package in members {
        let other: Vec<_> = features(&["--package", package]).difference(&all).cloned().collect();
        assert!(
            other.is_empty(),
            "node/features lacks a library or feature, or {package} does not use it: {other:#?}"
        );
    }
}

#[test]
fn tests_compile_neither_openraft_nor_the_simulation_unless_they_use_it() {
    for (package, unused) in
        [("odgm-shard-state", "openraft"), ("odgm-node-mirror", "openraft"), ("odgm", "odgm-shard-sim")]
    {
        let compiled = tree(&["--package", package, "--edges", "normal,build,dev"]);
        assert!(!compiled.iter().any(|line| line.starts_with(unused)), "{package} compiles {unused}");
    }
}

#[test]
fn components_get_their_own_handles_instead_of_the_whole_node() {
    let allowed = ["context.rs", "node.rs", "node/", "http/site.rs", "health/"];
    for (path, text) in sources("node/daemon/src") {
        let is_allowed = allowed.iter().any(|start| path.starts_with(&format!("node/daemon/src/{start}")));
        assert!(is_allowed || !text.contains("NodeContext"), "{path}");
    }
}

#[test]
fn code_without_network_access_is_synchronous() {
    for folder in ["storage/src", "shard/protocol/src", "shard/state/src"] {
        for (path, text) in sources(folder) {
            assert!(!text.contains("async fn"), "{path} has an async function");
        }
    }
}

#[test]
fn no_files_form_an_import_cycle() {
    let server = ["replication", "shard"].map(|part| format!("crate::{part}"));
    let server = server.iter().map(|part| ("shard/server/src", part.as_str()));
    let others = PRODUCT.into_iter().filter(|folder| *folder != "shard/server/src");
    for (folder, part) in others.map(|folder| (folder, "crate")).chain(server) {
        let files = uses(folder);
        let modules = files.iter().filter(|(module, _)| module.starts_with(part));
        let imports = modules
            .map(|(module, uses)| {
                let used = uses.takes.iter().map(|path| home(&files, path));
                (module.clone(), used.filter(|used| used != module && used.starts_with(part)).collect())
            })
            .collect();
        assert_no_cycle(&format!("{part} of {folder}"), imports);
    }
}

#[test]
fn the_top_level_folders_of_each_crate_form_layers() {
    let top = |module: &str| module.split("::").nth(1).map(str::to_owned);
    for folder in PRODUCT {
        let files = uses(folder);
        let mut imports = BTreeMap::<String, BTreeSet<String>>::new();
        for (module, uses) in &files {
            let Some(own) = top(module) else { continue };
            let used = uses.takes.iter().filter_map(|path| top(&home(&files, path)));
            imports.entry(own.clone()).or_default().extend(used.filter(|used| *used != own));
        }
        assert_no_cycle(folder, imports);
    }
}

#[track_caller]
fn assert_no_cycle(place: &str, mut imports: BTreeMap<String, BTreeSet<String>>) {
    assert!(!imports.is_empty(), "{place} has no modules");
    // A module that imports none of the remaining modules is not part of a cycle.
    while let Some(free) = imports.iter().find(|(_, used)| used.is_empty()).map(|(module, _)| module.clone())
    {
        imports.remove(&free);
        imports.values_mut().for_each(|used| _ = used.remove(&free));
    }
    assert!(
        imports.is_empty(),
        "an import cycle in {place}, and the modules that depend on it: {imports:#?}"
    );
}

#[test]
fn a_client_compiles_neither_consensus_nor_storage_nor_the_state_machine() {
    let (node, client) = (compiled_for("odgm", &[]), compiled_for("odgm", &["--no-default-features"]));
    for library in ["openraft", "fjall", "zstd", "odgm-storage", "odgm-shard-state", "odgm-shard-server"] {
        assert!(node.contains(library) && !client.contains(library), "{library}");
    }
}

#[test]
fn a_program_that_embeds_a_node_compiles_neither_the_command_line_nor_the_benchmarks() {
    let program = compiled_for("odgm", &["--no-default-features", "--features", "node"]);
    let embedding = compiled_for("odgm", &["--no-default-features", "--features", "embedded"]);
    assert!(embedding.contains("odgm-node-mirror"));
    for library in ["odgm-node-cli", "odgm-bench", "clap"] {
        assert!(program.contains(library) && !embedding.contains(library), "{library}");
    }
}
