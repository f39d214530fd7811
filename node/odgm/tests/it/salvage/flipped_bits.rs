//! One flipped bit in each kind of file. `ODGM_FLIP_SEEDS` sets the number of seeds.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use odgm_harness::{Node, until};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Objects, copy, files, objects, read, repair, settle, write};

/// The collections, with their replication and storage.
const COLLECTIONS: [(&str, &str, &str); 4] =
    [("raft", "raft", "disk"), ("mst", "mst", "disk"), ("none", "none", "disk"), ("hot", "raft", "memory")];

/// Returns the files that are not empty, by their path without its numbers and ids.
fn by_kind(dir: &Path) -> BTreeMap<String, Vec<PathBuf>> {
    let mut kinds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for file in files(dir).into_iter().filter(|file| file.metadata().unwrap().len() > 0) {
        let file = file.strip_prefix(dir).unwrap().to_owned();
        let words = file.to_str().unwrap().split(['/', '.']);
        let kind: Vec<_> =
            words.map(|word| if word.contains(char::is_numeric) { "N" } else { word }).collect();
        kinds.entry(kind.join("/")).or_default().push(file);
    }
    kinds.values_mut().for_each(|files| files.sort());
    kinds
}

/// Flips a bit outside the preallocated part of a file, and returns its offset.
fn flip(path: &Path, random: &mut StdRng) -> usize {
    let bytes = std::fs::read(path).unwrap();
    let at = random.random_range(0..=bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0));
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&[bytes[at] ^ 1 << random.random_range(0..8)], at as u64).unwrap();
    at
}

/// Starts the node, and returns whether it serves every object. A wrong reply fails the test.
async fn serves(node: &mut Node, written: &Objects, case: &str) -> bool {
    node.launch();
    let mut is_ready = false;
    until(case, || {
        is_ready = node.is_ready();
        is_ready || node.log().contains("--repair`")
    });
    if !is_ready {
        return false;
    }
    let (client, mut is_whole) = (node.client().await, true);
    for (name, ..) in COLLECTIONS {
        match read(&client, name).await {
            // The one exception of the manual: the snapshot is the only copy, and is one compressed stream.
            Ok(found) if name == "hot" && case.ends_with(".snapshot") && found != *written => {
                assert!(found.iter().all(|(id, value)| written.get(id) == Some(value)), "{case}");
                assert!(node.done(&["cluster", "losses"]).contains("hot/0"), "{case}");
            }
            Ok(found) => {
                assert!(found == *written, "{case}: {name} has {} objects, or a wrong one", found.len())
            }
            Err(error) => {
                assert!(error.to_string().contains("--repair"), "{case}: {name}: {error}");
                is_whole = false;
            }
        }
    }
    client.session().close().unwrap();
    is_whole
}

/// Stops a node that may have exited, and removes its log.
fn reset(node: &mut Node) {
    if node.ended().is_none() {
        node.kill();
    }
    std::fs::write(node.dir().join("log"), "").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_any_file_costs_no_object_and_at_most_one_command() {
    let mut node = Node::start_with(None, &["collections=[]"]);
    let (client, mut written) = (node.client().await, objects(0..60, 1));
    let later = objects(56..64, 2);
    for (name, kind, storage) in COLLECTIONS {
        node.done(&[
            "collection",
            "create",
            name,
            "--replication",
            kind,
            "--storage",
            storage,
            "--partitions",
            "1",
        ]);
        write(&client, name, &written).await;
        settle(&node, name);
        write(&client, name, &later).await;
    }
    written.extend(later);
    client.session().close().unwrap();
    node.kill();
    let intact = node.dir().join("intact");
    copy(node.data_dir(), &intact);
    let kinds = by_kind(&intact);
    assert!(kinds.len() >= 10, "{kinds:?}");

    for seed in 0..std::env::var("ODGM_FLIP_SEEDS").map_or(1, |count| count.parse().unwrap()) {
        let mut random = StdRng::seed_from_u64(seed);
        for files in kinds.values() {
            copy(&intact, node.data_dir());
            let file = files.choose(&mut random).unwrap();
            let at = flip(&node.data_dir().join(file), &mut random);
            let case = format!("seed {seed}, byte {at} of {}", file.display());
            if !serves(&mut node, &written, &case).await {
                reset(&mut node);
                let repaired = repair(&node);
                assert!(serves(&mut node, &written, &case).await, "{case}: {repaired}\n{}", node.log());
            }
            reset(&mut node);
        }
    }
}
