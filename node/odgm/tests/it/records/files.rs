//! Files as people save them give the same objects as clean ones, or a refusal that changes nothing.

use odgm_harness::{Node, collection};

use super::contents::{contents, save};

const CLEAN: &str = "serial,name,zip,load,docked\n007,\"Zoë, €\",01234,1.50,true\nr2,,56789,-3,false\n";
const OBJECTS: [&str; 2] = [
    r#"{"serial":"007","name":"Zoë, €","zip":"01234","load":1.50,"docked":true}"#,
    r#"{"serial":"r2","zip":"56789","load":-3,"docked":false}"#,
];

fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_files_give_the_same_objects_as_a_clean_one() {
    let separated = |by: &str| CLEAN.replace(',', by).replace(&format!("{by} "), ", ");
    let windows_1252 = CLEAN.chars().map(|next| if next == '€' { 0x80 } else { next as u8 }).collect();
    let files: [(Vec<u8>, &[&str]); 10] = [
        (CLEAN.into(), &[]),
        (format!("\u{feff}{}", CLEAN.replace('\n', ",\r\n,,,,\r\n\r\n")).into(), &[]),
        (utf_16(&format!("\u{feff}{}", separated("\t")), u16::to_le_bytes), &[]),
        (utf_16(&CLEAN.replace('\n', "\r"), u16::to_be_bytes), &[]),
        (windows_1252, &["--charset", "latin-1"]),
        (format!("sep=;\nserial\n\n{}", separated(";")).into(), &[]),
        (separated(";").replace('.', ",").into(), &["--decimal-comma"]),
        (CLEAN.replace("serial,name", "SERIAL , Name").replace(",true", ", TRUE").into(), &[]),
        (OBJECTS.join("\r\n\r\n").into(), &[]),
        (utf_16(&format!("\u{feff}[\n{}\n]", OBJECTS.join(",\n")), u16::to_le_bytes), &[]),
    ];
    let node = Node::start();
    let client = node.client().await;
    for (number, (bytes, options)) in files.into_iter().enumerate() {
        node.done(
            &[&["import", "default", &save(&node, "robots", bytes), "--id", "serial"], options].concat(),
        );
        let mut found = Vec::new();
        for (key, write) in contents(&client, "default").await {
            found.push(String::from_utf8(write.value.unwrap().payload.into()).unwrap());
            client.delete(&collection("default"), &key, None, None).await.unwrap();
        }
        assert_eq!(found, OBJECTS, "file {number}");
    }
}

#[test]
fn a_refusal_names_the_line_and_the_cause_and_changes_nothing() {
    let long = format!("id,n\na,1\nb,{}\n", "x".repeat(100));
    let files: [(&[u8], &str); 23] = [
        (b"id,n\r\na,1\r\n\r\nb,caf\xe9\r\n", "line 4: the text is not UTF-8"),
        (b"id,n\na,\"two\nlines\"\nb,\"open\nc,3\n", "line 4: the quotation mark that opens column 2"),
        (b"id,n\ra,1\rb, \"x\"\r", "line 3: column 2 has a space before"),
        (b"id,n\r\na,1\r\nb\r\n", "line 3: the header has 2 cells, but this row has 1"),
        (b"id,n\na,1\nb,1,5\n", "line 3: the header has 2 cells, but this row has 3"),
        (b"id;n\na;1\nb;1,234\n", "line 3: \"1,234\" in column \"n\" is ambiguous"),
        (b"id,n\na,1\nb,2\na,3\n", "1 duplicate id: line 4 repeats \"a\" of line 2"),
        (b"id,n\na,1\n,2\n", "line 3: the id in column \"id\" is empty"),
        (b"id,n\na,1\nb/c,2\n", "line 3: object id \"b/c\" must not contain"),
        (b"id,n\na,1\nid,n\nb,2\n", "line 3: the header is repeated"),
        (b"id,n\na,1\nb,2\nTotal,3\n", "line 4: the last row looks like totals"),
        (b"id,n\na,1\nb,2\nGesamt,3\n,\nSource: us,\n", "line 4: the last row looks like totals"),
        (b"id,n\r\na,1\r\nb,2\r\n\r\nAs of May,\r\n", "line 5: \"As of May\" looks like a footnote"),
        (b"id;n\na;980\nb;1.250\n", "line 3: \"1.250\" in column \"n\" is ambiguous"),
        (b"id;n;m\na;1.5;2,5\n", "line 2: \"2,5\" in column \"m\" is ambiguous"),
        (b"\"id\",\"n\"\n\"a\",1\nNA,2\n", "line 3: the id in column \"id\" is empty or missing"),
        (b"id,,n\na,x,1\n", "line 2: column 2 has \"x\", but no name"),
        (b"a,1\nid,n\nb,2\n", "line 1: this row has too many cells for a title"),
        (b"key;n\na;1\n", "line 1: the columns are \"key\", \"n\""),
        (long.as_bytes(), "line 3: the value of \"b\" has 117 bytes, the limit is 100"),
        (b"{\"id\":1}\n{\"ID\":2}\n", "line 2: the object has no field \"id\""),
        (b"{\"id\":1}\n{\"id\":2,\"n\":1.", "line 2: "),
        (b"[{\"id\":1},\n{\"id\":2}", "line 2: the file ends within an array"),
    ];
    let node = Node::start();
    node.done(&[
        "collection",
        "create",
        "small",
        "--file",
        &save(&node, "small", "limits: {value_bytes: 100B}"),
    ]);
    for (bytes, cause) in files {
        let refused = node.refused(&["import", "small", &save(&node, "robots", bytes), "--id", "id"]);
        assert!(refused.contains(cause), "{cause}: {refused}");
    }
    assert_eq!(node.done(&["list", "small", "--count"]), "0");
}
