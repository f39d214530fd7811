//! Damage in a value file costs only the objects whose payloads it hits.

use std::path::PathBuf;

use odgm_harness::{Node, odgm};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;

use super::{Objects, files, overwrite, read, repair, settle, write};

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_payload_costs_one_object_even_in_a_rewritten_file_without_its_ledger() {
    let mut node =
        Node::start_with(None, &["collections=[{name: c, partitions: 1, events: {enabled: false}}]"]);
    let (client, mut random, mut expected) = (node.client().await, StdRng::seed_from_u64(1), Objects::new());
    for count in [20, 5] {
        let objects = (0..count)
            .map(|number| (format!("tile{number}"), Alphanumeric.sample_string(&mut random, 40_000)))
            .collect();
        write(&client, "c", &objects).await;
        settle(&node, "c");
        expected.extend(objects);
    }
    client.session().close().unwrap();
    assert_eq!(node.terminate(), Some(0));
    assert!(files(node.data_dir()).iter().any(|file| file.ends_with("data/1/values/2")));
    let doctor = || odgm(&["doctor", "--data", node.data_dir().to_str().unwrap()]).status.code();
    assert_eq!(doctor(), Some(0));
    overwrite(&node, &expected.remove("tile12").unwrap());
    assert_eq!(doctor(), Some(1));
    let is_ledger = |file: &&PathBuf| {
        file.parent().unwrap().ends_with("keyspaces/4/tables")
            && file.ancestors().nth(4).unwrap().join("values").exists()
    };
    for table in files(node.data_dir()).iter().filter(is_ledger) {
        let mut bytes = std::fs::read(table).unwrap();
        bytes[50..100].fill(0xaa);
        std::fs::write(table, bytes).unwrap();
    }
    let lost = repair(&node)["lost"].to_string();
    assert!(lost.contains("tile12"), "{lost}");
    node.restart();
    assert!(read(&node.client().await, "c").await.unwrap() == expected);
}
