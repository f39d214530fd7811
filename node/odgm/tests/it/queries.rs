//! Filters, aggregates and index order across partitions, on the command line and in the Rust client.

use odgm_harness::{Node, stderr};
use odgm_shard_client::{ClientError, Consistency, Find, Number, Operator, Selected};
use serde_json::json;

const ROBOTS: &str = "collections=[{name: robots, partitions: 4, \
    indexes: [{name: battery, path: /battery}, {name: dock, entry: dock}]}]";

fn battery(number: u64) -> u64 {
    number * 37 % 50
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_are_filtered_aggregated_and_merged_in_index_order() {
    let node = Node::start_with(None, &[ROBOTS]);
    let client = node.client().await;
    let robots = client.collection("robots").unwrap();
    let puts = (0..120).map(async |number| {
        let status = if number % 2 == 0 { "idle" } else { "busy" };
        let value = json!({"battery": battery(number), "status": status, "load": number, "large": u64::MAX});
        robots.put(&format!("r{number:03}"), value.to_string()).await.unwrap();
        robots.put(&format!("r{number:03}/dock"), format!("d{:03}", 119 - number)).await.unwrap();
    });
    futures_util::future::join_all(puts).await;
    let list = |arguments: &[&str]| node.done(&[&["list", "robots"], arguments].concat());
    let names =
        |numbers: &[u64]| Vec::from_iter(numbers.iter().map(|n| format!("robots/r{n:03}"))).join("\n");

    let low = Vec::from_iter((0..120).filter(|number| battery(*number) < 20 && number % 2 == 0));
    let filter = ["--where", "/battery < 20", "--where", "/status = idle"];
    let mut listed = Vec::from_iter(list(&filter).lines().map(str::to_owned));
    listed.sort();
    assert_eq!(listed.join("\n"), names(&low));
    let load: u64 = low.iter().sum();
    assert_eq!(list(&[&filter[..], &["--sum", "/load"]].concat()), load.to_string());
    assert_eq!(list(&["--count", "--min", "/none", "--max", "/load"]), "count\t120\nmin\tnull\nmax\t119");
    assert_eq!(
        list(&["--sum", "/large", "-o", "json"]),
        format!("{{\"sum\":{}}}", 120 * u128::from(u64::MAX))
    );
    assert_eq!(list(&["--count", "-o", "json"]), "{\"count\":120}");

    let mut ordered = Vec::from_iter(0..120);
    ordered.sort_by_key(|number| battery(*number));
    assert_eq!(list(&["--index", "battery", "--ge", "0"]), names(&ordered));
    assert_eq!(list(&["--index", "battery", "--ge", "0", "--limit", "21"]), names(&ordered[..21]));
    assert_eq!(list(&["--index", "dock", "--ge", "d", "--limit", "3"]), names(&[119, 118, 117]));

    for wrong in [["--where", "battery < 20"], ["--where", "/battery"], ["--sum", "load"]] {
        let output = node.run(&[&["list", "robots"], &wrong[..]].concat());
        assert!(output.status.code() == Some(2) && stderr(&output).contains("such as"), "{output:?}");
    }

    let idle =
        || robots.list("*").filter("/battery", Operator::Lt, 20).filter("/status", Operator::Eq, "idle");
    let totals = idle().sum("/load").totals().await.unwrap();
    assert_eq!(
        (totals.count, totals.sum, totals.min),
        (low.len() as u64, Some(Number::Integer(load.into())), None)
    );
    let mut lister = idle().index(Find { index: "dock".into(), ge: Some("d".into()), ..Find::default() });
    let mut found = Vec::new();
    while let Some(page) = lister.next_page().await.unwrap() {
        found.extend(page.objects.iter().map(|listed| format!("robots/{}", listed.key)));
    }
    found.reverse();
    assert_eq!(found.join("\n"), names(&low));
    let invalid = robots.list("*").filter("/a", Operator::Lt, true).next_page().await;
    assert!(matches!(invalid, Err(ClientError::Invalid(_))), "{invalid:?}");
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_many_pages_has_each_key_once_and_in_order() {
    let node = Node::start_with(None, &["collections=[{name: default, partitions: 4}]"]);
    let client = node.client().await;
    let objects = client.collection("default").unwrap();
    let mut keys = Vec::from_iter((0..600).map(|number| format!("{number:03}")));
    futures_util::future::try_join_all(keys.iter().map(|key| objects.put(key, "x").into_future()))
        .await
        .unwrap();
    for (page, is_reversed) in [(7, false), (40, false), (16, true)] {
        let selected = Selected {
            collection: objects.name().clone(),
            pattern: "*".to_owned(),
            partition: None,
            values: true,
            consistency: Consistency::Strongest,
            page,
            find: None,
        };
        let mut list = client.list(selected);
        if is_reversed {
            list = list.reverse();
            keys.reverse();
        }
        let mut listed = Vec::new();
        while let Some(page) = list.next_page().await.unwrap() {
            listed.extend(page.objects.iter().map(|it| it.key.to_string()));
        }
        assert_eq!((&listed, list.held_bytes()), (&keys, 0));
    }
}
