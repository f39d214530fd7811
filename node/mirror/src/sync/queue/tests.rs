use super::*;

fn add(queue: &mut Queue, key: &str, side: SyncSide, revision: u64, after: Option<u64>) {
    let mut change = Change { after, ..Change::default() };
    change.revisions[side as usize] = revision;
    change.is_written[side as usize] = true;
    queue.add(key.parse().unwrap(), change);
}

fn started(queue: &mut Queue) -> Vec<String> {
    std::iter::from_fn(|| queue.start()).map(|(key, _)| key.to_string()).collect()
}

#[test]
fn a_change_of_the_site_passes_a_backlog_and_a_burst_of_local_changes() {
    let mut queue = Queue::default();
    (0..100).for_each(|n| add(&mut queue, &format!("old{n}"), SyncSide::Local, n + 1, None));
    assert_eq!(started(&mut queue), ["old0"]);
    add(&mut queue, "stop", SyncSide::Site, 1, Some(0));
    (0..100).for_each(|n| add(&mut queue, &format!("new{n}"), SyncSide::Local, n + 101, Some(0)));
    assert_eq!(started(&mut queue), ["stop", "new99", "new98", "new97"]);
}

#[test]
fn a_large_value_lets_the_rest_of_its_object_pass_but_not_delete_it() {
    let mut queue = Queue::default();
    let map: ObjectKey = "r/map".parse().unwrap();
    add(&mut queue, "r/map", SyncSide::Local, 1, None);
    add(&mut queue, "r", SyncSide::Local, 2, None);
    assert_eq!(started(&mut queue), ["r/map"]);
    queue.step_aside(&map);
    assert_eq!(started(&mut queue), ["r"]);
    assert!(!queue.reserve(&map.object));
    queue.finish(&map, [1, 1], 0);
    assert!(queue.reserve(&map.object));
}

#[test]
fn a_key_that_always_changes_starves_no_other_and_echoes_get_no_turn() {
    let mut queue = Queue::default();
    (0..10).for_each(|n| add(&mut queue, &format!("r/{n}"), SyncSide::Local, n + 1, None));
    for revision in (1..=42).step_by(2) {
        add(&mut queue, "r/busy", SyncSide::Site, revision, Some(0));
        let (key, _) = queue.start().unwrap();
        add(&mut queue, &key.to_string(), SyncSide::Site, revision + 1, Some(0));
        queue.finish(&key, [10, revision + 1], 0);
        add(&mut queue, &key.to_string(), SyncSide::Site, revision + 1, Some(0));
    }
    assert_eq!(queue.unsettled().count(), 0);
}
