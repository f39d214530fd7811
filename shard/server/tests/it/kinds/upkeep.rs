//! Time-based upkeep of divergent replicas. Each replica maintains its own history and indexes, regardless of
//! which one serves. The serving replica on each side of a network partition expires keys.

use std::ops::Bound;

use odgm_shard_server::cluster::Replication;
use odgm_shard_server::cluster::program::COMBINED_ROWS;
use odgm_shard_server::replication::Role;
use odgm_shard_server::state::index::scalar;
use odgm_shard_server::state::{
    ChangeKind, Command, IndexQuery, IndexSource, IndexSpec, Operation, Outcome, Retain, Selection, Settings,
};
use tokio::sync::watch;

use super::grid::{Grid, KINDS, name};
use super::{key, put, read};

const DIVERGENT: [Replication; 2] = [Replication::Mst, Replication::Eventual];

fn lasting(path: &str, ms: u64) -> Command {
    let mut command = put(path, "1");
    if let Operation::Put { ttl_ms, .. } = &mut command.operation {
        *ttl_ms = Some(ms);
    }
    command
}

fn is_there(grid: &Grid, node: u64, path: &str) -> bool {
    read(&*grid.state(node), path).is_some()
}

async fn cut(grid: &Grid, node: u64, others: &[u64]) {
    let names: Vec<String> = others.iter().map(|other| name(*other)).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    grid.network.partition(&[&name(node)], &names);
    grid.until("it is cut off", |grid| grid.nodes[&node].links.peers().is_empty()).await;
    grid.until("both sides serve", |grid| grid.state(node).status().borrow().role == Role::Serving).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_replica_maintains_its_own_history_and_indexes_including_merged_changes() {
    for kind in DIVERGENT {
        let grid = Grid::start(kind, 3).await;
        let index = IndexSpec { name: "age".into(), source: IndexSource::Path("/age".into()) };
        let settings = Settings { indexes: vec![index], ..Settings::default() };
        let told = watch::Sender::new(settings.clone());
        let shards: Vec<_> = (1..=3).map(|node| grid.answer(node, told.subscribe())).collect();
        for at in 0..100 {
            let age = format!("{{\"age\":{at}}}");
            grid.state(1 + at % 3).write(put(&format!("object-{at}"), &age)).await.unwrap();
        }
        grid.until("each has all, and its index", |grid| {
            (1..=3).all(|node| {
                let view = grid.state(node).view();
                let has_all = view.revision() == 100;
                has_all && view.settings().unwrap() == settings && view.indexes_settled().unwrap()
            })
        })
        .await;
        for node in 1..=3 {
            let view = grid.state(node).view();
            let (from, to) = (Bound::Included(scalar("40")), Bound::Excluded(scalar("60")));
            let (query, all) = (IndexQuery { name: "age".into(), from, to }, Selection::all());
            let found = view.find(&query, &all, None).unwrap().map(|found| found.unwrap().1);
            let wanted: Vec<_> = (40..60).map(|at| key(&format!("object-{at}"))).collect();
            assert_eq!(found.collect::<Vec<_>>(), wanted, "{kind:?} {node}");
        }
        // Reduce the retention while there are no further writes.
        let retain = Retain { count: 10, ..Retain::default() };
        told.send_replace(Settings { history: Some(retain), ..settings.clone() });
        grid.until("each keeps the last ten of its own changes", |grid| {
            (1..=3).all(|node| grid.state(node).view().history().unwrap().oldest == 91)
        })
        .await;
        let retain = Retain { age_ms: 1, ..Retain::default() };
        told.send_replace(Settings { history: Some(retain), ..settings });
        grid.until("none keeps what is too old", |grid| {
            (1..=3).all(|node| grid.state(node).view().history().unwrap().oldest == 101)
        })
        .await;
        for shard in shards {
            shard.close().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_expire_once_on_each_side_of_a_network_partition_and_never_reappear() {
    for kind in DIVERGENT {
        let grid = Grid::start(kind, 3).await;
        let state = grid.state(1);
        state.write(put("stays", "1")).await.unwrap();
        let paths = ["o", "o/e", "touched"];
        for path in paths {
            state.write(lasting(path, 1)).await.unwrap();
        }
        let has_all = |grid: &Grid, node| paths.iter().all(|path| is_there(grid, node, path));
        grid.until("all have them", |grid| (1..=3).all(|node| has_all(grid, node))).await;
        cut(&grid, 3, &[1, 2]).await;
        let touch = Operation::Touch { key: key("touched"), ttl_ms: None };
        let touched = grid.state(3).write(Command { rid: None, operation: touch }).await.unwrap();
        assert!(matches!(touched, Outcome::Done(_)), "{touched:?}");
        // Nothing expires without the upkeep, however long the steps so far have taken.
        let told = watch::Sender::new(Settings::default());
        let shards: Vec<_> = (1..=3).map(|node| grid.answer(node, told.subscribe())).collect();
        grid.until("it ends on both sides", |grid| {
            (1..=3).all(|node| !is_there(grid, node, "o") && !is_there(grid, node, "o/e"))
                && (1..=2).all(|node| !is_there(grid, node, "touched"))
        })
        .await;
        assert!(is_there(&grid, 3, "touched"), "{kind:?}");
        grid.network.heal();
        grid.until("the replicas are equal", |grid| {
            grid.is_equal() && (1..=3).all(|node| is_there(grid, node, "touched"))
        })
        .await;
        for node in 1..=3 {
            let changes = grid.nodes[&node].changes.lock().unwrap().clone();
            for path in ["o", "o/e"] {
                let kinds: Vec<_> = changes
                    .iter()
                    .filter(|change| change.key == key(path))
                    .map(|change| change.kind == ChangeKind::Delete)
                    .collect();
                assert_eq!(kinds, [false, true], "{kind:?} {node} {path}: one put, one delete");
            }
            assert!(is_there(&grid, node, "stays"));
        }
        for shard in shards {
            shard.close().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn object_expiry_deletes_its_entries_and_entry_expiry_deletes_only_the_entry() {
    for kind in KINDS {
        let count = if kind == Replication::None { 1 } else { 3 };
        let grid = Grid::start(kind, count).await;
        let told = watch::Sender::new(Settings::default());
        let shards: Vec<_> = (1..=count).map(|node| grid.answer(node, told.subscribe())).collect();
        let state = grid.state(grid.serving().await);
        let written = [put("o/stays", "1"), put("p/stays", "1"), lasting("p/ends", 1), lasting("o", 1)];
        for command in written {
            state.write(command).await.unwrap();
        }
        grid.until("they have ended", |grid| {
            (1..=count).all(|node| ["o", "o/stays", "p/ends"].iter().all(|path| !is_there(grid, node, path)))
        })
        .await;
        assert!(is_there(&grid, grid.serving().await, "p/stays"), "{kind:?}");
        for shard in shards {
            shard.close().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_that_was_due_before_it_was_merged_also_expires() {
    let grid = Grid::start(Replication::Mst, 2).await;
    let told = watch::Sender::new(Settings::default());
    cut(&grid, 2, &[1]).await;
    // No upkeep runs for the second replica.
    grid.state(2).write(lasting("late", 1)).await.unwrap();
    let shard = grid.answer(1, told.subscribe());
    grid.state(1).write(lasting("own", 1)).await.unwrap();
    grid.until("the first has ended one", |grid| !is_there(grid, 1, "own")).await;
    grid.network.heal();
    grid.until("they are equal and it has ended on both", |grid| {
        let changes = grid.nodes[&1].changes.lock().unwrap().len();
        grid.is_equal() && changes == 4 && !is_there(grid, 1, "late") && !is_there(grid, 2, "late")
    })
    .await;
    shard.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_starts_serving_does_not_publish_all_previously_merged_changes() {
    let grid = Grid::start(Replication::Mst, 2).await;
    let told = watch::Sender::new(Settings::default());
    let shards = [grid.answer(1, told.subscribe()), grid.answer(2, told.subscribe())];
    for at in 0..50 {
        grid.state(1).write(put(&format!("o-{at}"), "1")).await.unwrap();
    }
    grid.until("the second notes that they were published", |grid| {
        grid.state(2).view().history().unwrap().published == 50
    })
    .await;
    for shard in shards {
        shard.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_combined_only_after_all_nodes_support_the_format() {
    for kind in KINDS {
        let grid = Grid::start(kind, 1).await;
        let shard = grid.answer(1, watch::Sender::new(Settings::default()).subscribe());
        shard.allow_formats(COMBINED_ROWS - 1);
        grid.until("it serves", |grid| grid.state(1).status().borrow().role == Role::Serving).await;
        grid.state(1).write(put("before", "1")).await.unwrap();
        // An upkeep tick reaches this step after it has decided whether to combine rows.
        grid.until("it is published", |grid| grid.state(1).view().history().unwrap().published == 1).await;
        assert!(!grid.state(1).view().combines_rows().unwrap(), "{kind:?}");
        shard.allow_formats(COMBINED_ROWS);
        grid.until("rows are combined", |grid| grid.state(1).view().combines_rows().unwrap()).await;
        grid.state(1).write(put("after", "2")).await.unwrap();
        assert!(is_there(&grid, 1, "before") && is_there(&grid, 1, "after"), "{kind:?}");
        shard.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn history_is_trimmed_by_age_after_having_been_empty() {
    for kind in KINDS {
        let grid = Grid::start(kind, 1).await;
        let settings =
            Settings { history: Some(Retain { age_ms: 1_500, ..Retain::default() }), indexes: vec![] };
        let shard = grid.answer(1, watch::Sender::new(settings.clone()).subscribe());
        grid.until("it is configured", |grid| grid.state(1).view().settings().unwrap() == settings).await;
        for oldest in [2, 3] {
            grid.state(1).write(put("a", "1")).await.unwrap();
            grid.until("it is trimmed", |grid| grid.state(1).view().history().unwrap().oldest == oldest)
                .await;
        }
        shard.close().await;
    }
}
