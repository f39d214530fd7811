//! Replays the fuzzing seeds and the inputs that fuzzing found. None may cause a panic or be partially
//! accepted.

#[path = "../../fuzz/src/lib.rs"]
#[allow(unreachable_pub, reason = "it is the root of a crate of its own, too")]
mod fuzz;

use std::path::Path;

fn replay(target: &str, run: fn(&[u8])) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target);
    let mut inputs: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|input| input.unwrap().path()).collect();
    inputs.sort();
    assert!(inputs.len() >= 2, "{} has seeds", dir.display());
    for input in inputs {
        let bytes = std::fs::read(&input).unwrap();
        let replayed = std::panic::catch_unwind(|| run(&bytes));
        assert!(replayed.is_ok(), "{}", input.display());
    }
}

#[test]
fn the_log_segment_corpus_replays_without_a_panic() {
    replay("log_segment", fuzz::log_segment);
}

#[test]
fn the_snapshot_file_corpus_replays_without_a_panic() {
    replay("snapshot_file", fuzz::snapshot_file);
}

#[test]
fn the_export_stream_corpus_replays_without_a_panic() {
    replay("data_stream", fuzz::data_stream);
}

#[test]
fn the_checkpoint_manifest_corpus_replays_without_a_panic() {
    replay("checkpoint_manifest", fuzz::checkpoint_manifest);
}

#[test]
fn the_generation_pointer_corpus_replays_without_a_panic() {
    replay("data_pointer", fuzz::data_pointer);
}

#[test]
fn the_layer_list_corpus_replays_without_a_panic() {
    replay("storage_layers", fuzz::storage_layers);
}
