//! What an export writes, an import reads back equal.

use odgm_harness::{Node, collection, key, stderr, stdout};
use odgm_shard_client::GridClient;
use odgm_shard_client::copy::{CopyOptions, Loader, Write};
use odgm_shard_protocol::object::Value;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::contents::{assert_equal, contents, save};

/// Texts that mean something in CSV, in JSON, to a spreadsheet or to the import.
const PARTS: [&str; 32] = [
    "=1+1",
    "+",
    "-",
    "@",
    "＝",
    "'",
    "\"",
    ",",
    ";",
    "\t",
    "\r",
    "\n",
    " ",
    "\\",
    "\0",
    "007",
    "12",
    "1,5",
    "-3.50",
    "TRUE",
    "null",
    "{}",
    "[1]",
    "_object",
    "_VALUE",
    "zenoh/bytes",
    "ü",
    "😀",
    "\u{feff}",
    "a",
    "b",
    "",
];
/// In the year 2100.
const DEADLINE_MS: u64 = 4_102_444_800_000;

fn text(random: &mut StdRng) -> String {
    (0..random.random_range(1..=3)).map(|_| *PARTS.choose(random).unwrap()).collect()
}

fn payload(random: &mut StdRng) -> Vec<u8> {
    let mut member = || {
        let value = match random.random_range(0..4) {
            0 => (*["1.50", "-7", "1e999", "true", "null", "[1, \";=2\"]", "\"\\u00fc\""]
                .choose(random)
                .unwrap())
            .into(),
            _ => json!(text(random)).to_string(),
        };
        format!("{}:{value}", json!(PARTS.choose(random).unwrap()))
    };
    let (one, other) = (member(), member());
    match random.random_range(0..6) {
        0 => text(random).into(),
        1 => (0..random.random_range(0..9)).map(|_| random.random::<u8>()).collect(),
        2 => format!(" {{{one}, {other}}}\n").into(),
        _ => format!("{{{one},{other}}}").into(),
    }
}

async fn fill_randomly(client: &GridClient) {
    let mut random = StdRng::seed_from_u64(33);
    let mut loader = Loader::new(client, &collection("default"), CopyOptions::default()).await.unwrap();
    for _ in 0..2500 {
        let mut name = text(&mut random);
        if random.random_bool(0.3) {
            name = format!("{name}/{}", text(&mut random));
        }
        let Ok(key) = name.parse() else { continue };
        let encoding =
            *["", "application/json", "text/plain;charset=utf-8", "=x"].choose(&mut random).unwrap();
        let attachment = random.random_bool(0.2).then(|| payload(&mut random).into());
        let value = Value { payload: payload(&mut random).into(), encoding: encoding.into(), attachment };
        let expiry_ms = *[0, 0, 0, DEADLINE_MS, DEADLINE_MS * 100].choose(&mut random).unwrap();
        loader.write([Write { key, value: Some(value), expiry_ms }]).await.unwrap();
    }
    loader.flush().await.unwrap();
}

/// Returns the cells that begin with a formula, for a spreadsheet that splits at commas and respects quotes,
/// and for one that splits at semicolons and tabs and does not.
fn formulas(csv: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let cells = csv.split(move |next| {
        is_quoted ^= next == '"';
        !is_quoted && matches!(next, ',' | '\n')
    });
    let is_formula =
        |cell: &&str| cell.trim_start_matches(['"', ' ']).starts_with(['=', '+', '-', '@', '＝']);
    let cells = cells.filter(|cell| cell.parse::<f64>().is_err());
    cells.chain(csv.split([';', '\t', '\r', '\n'])).filter(is_formula).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn any_keys_are_read_back_equal_in_both_formats() {
    let node = Node::start();
    let client = node.client().await;
    fill_randomly(&client).await;
    let expected = contents(&client, "default").await;
    assert!(expected.len() > 500, "{}", expected.len());
    for format in ["jsonl", "csv"] {
        let exported = node.run(&["export", "default", "--format", format, "-o", "json"]);
        let summary: serde_json::Value = serde_json::from_str(&stderr(&exported)).unwrap();
        assert_eq!(summary["keys"], expected.len());
        node.done(&["collection", "create", format, "--partitions", "3"]);
        let imported = node.run_with(&["import", format, "-", "-o", "json"], &stdout(&exported));
        assert_eq!(imported.status.code(), Some(0), "{}", stderr(&imported));
        let imported: serde_json::Value = serde_json::from_slice(&imported.stdout).unwrap();
        assert_eq!((&imported["objects"], &imported["keys"]), (&summary["objects"], &summary["keys"]));
        assert_equal(&contents(&client, format).await, &expected);
        if format == "csv" {
            assert_eq!(formulas(&stdout(&exported)), [""; 0]);
        }
    }
}

#[test]
fn ids_that_a_spreadsheet_would_convert_are_marked() {
    let node = Node::start();
    let cells = "'(5) '007 '1.10 '10:30 '1736935200123456789 '1e5 '2024-01-31 3f2b 42 '5% 'SEP1 a1 r4 'true";
    let lines = String::from_iter(
        cells.split(' ').map(|cell| json!({"object": cell.replace('\'', ""), "value": "v"}).to_string()),
    );
    node.done(&["import", "default", &save(&node, "ids.jsonl", lines)]);
    let csv = node.done(&["export", "default", "--format", "csv"]);
    assert_eq!(csv.replace(",v\n", " "), format!("_object,_value\n{cells},v"));
}

#[test]
fn json_objects_are_exported_as_columns_that_can_be_edited() {
    let node = Node::start();
    let lines = r#"{"id":"a","load":-1.50}
                   {"id":"b","zip":"007","load":2}
                   {"id": "c", "zip": "=A1"}"#;
    node.done(&["import", "default", &save(&node, "robots.jsonl", lines), "--id", "id"]);
    let csv = node.done(&["export", "default", "--format", "csv"]);
    let expected = r#"_object,id,zip,load,_original
a,a,,-1.50,
b,b,'007,2,
c,c,'=A1,,"{""id"": ""c"", ""zip"": ""=A1""}""#;
    assert_eq!(csv, expected);

    let edited = save(&node, "robots.csv", csv.replace("'=A1,", "'12,TRUE"));
    assert!(node.refused(&["import", "default", &edited, "--id", "id"]).contains("without --id"));
    node.done(&["import", "default", &edited]);
    assert_eq!(node.done(&["get", "default/c"]), r#"{"id":"c","zip":"12","load":true}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_is_imported_and_expired_objects_are_not() {
    let node = Node::start();
    let lines = r#"{"object":"a","base64":"/wA=","encoding":"image/png"}
                   {"object":"a","entry":"city","value":"Zürich","expires_unix_ms":4102444800000}
                   {"object":"gone","value":"","expires_unix_ms":1}
                   {"object":"gone","entry":"city","value":""}"#;
    assert_eq!(node.json(&["import", "default", &save(&node, "keys", lines)])["expired"], 2);
    let client = node.client().await;
    let expected = contents(&client, "default").await;
    assert_eq!(Vec::from_iter(expected.keys()), [&key("a"), &key("a/city")]);

    node.done(&["collection", "create", "copy", "--replication", "mst"]);
    let list = save(&node, "list.json", node.done(&["list", "default/**", "--values", "-o", "json"]));
    node.done(&["import", "copy", &list]);
    assert_equal(&contents(&client, "copy").await, &expected);
}
