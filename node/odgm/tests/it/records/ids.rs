//! Ids from several columns and from row numbers.

use odgm_harness::Node;

use super::contents::{contents, save};

#[tokio::test(flavor = "multi_thread")]
async fn different_values_never_share_an_id() {
    let node = Node::start();
    let files: [(&str, &[&str]); 4] = [
        ("a,b\nx~y,z\nx,y~z\nx%7Ey,z\n@,1/2\n", &["--id", "a,b"]),
        (r#"{"a":"j","b":1}"#, &["--id", "b", "--id", "a"]),
        ("a,b,\"a,b\"\n1,2,whole\n", &["--id", "a,b"]),
        (",n\nlabel,1\n", &["--id", "_row", "--id-prefix", "p-"]),
    ];
    for (text, options) in files {
        node.done(&[&["import", "default", &save(&node, "file", text)], options].concat());
    }
    let keys = contents(&node.client().await, "default").await;
    let ids = Vec::from_iter(keys.keys().map(|key| key.object.as_str()));
    assert_eq!(ids, ["%40~1%2F2", "1~j", "p-label", "whole", "x%257Ey~z", "x%7Ey~z", "x~y%7Ez"]);
}

#[test]
fn a_second_file_replaces_numbered_rows_only_on_request() {
    let node = Node::start();
    for (options, id) in [(&[][..], "default/2"), (&["--id-prefix", "b-"], "default/b-2")] {
        let file = save(&node, "rows", "n\n5\n\n6\n");
        let import = [&["import", "default", &file, "--id-from-row"], options].concat();
        node.done(&import);
        save(&node, "rows", "n\n5\n6\n7\n");
        node.done(&import);
        save(&node, "rows", r#"{"n":5} {"n":9}"#);
        assert!(node.refused(&import).contains(&format!("would replace {id},")));
        assert_eq!(node.done(&["get", id]), r#"{"n":6}"#);
        node.done(&[&import[..], &["--overwrite"]].concat());
        assert_eq!(node.done(&["get", id]), r#"{"n":9}"#);
    }
    assert_eq!(node.done(&["list", "default", "--count"]), "6");
}

#[test]
fn of_concurrent_imports_with_one_prefix_only_one_succeeds() {
    let node = Node::start();
    let files = ["1", "2", "3", "4"].map(|n| save(&node, n, format!("n\n{}", format!("{n}\n").repeat(50))));
    for prefix in ["a", "b", "c", "d", "e"] {
        let import = |file| node.run(&["import", "default", file, "--id-from-row", "--id-prefix", prefix]);
        let outputs = std::thread::scope(|scope| {
            files.each_ref().map(|file| scope.spawn(move || import(file))).map(|it| it.join().unwrap())
        });
        let winners =
            Vec::from_iter((1..).zip(&outputs).filter(|(_, output)| output.status.success()).map(|(n, _)| n));
        assert_eq!(winners.len(), 1, "{outputs:?}");
        let (pattern, filter) = (format!("default/{prefix}*"), format!("/n = {}", winners[0]));
        assert_eq!(node.done(&["list", &pattern, "--where", &filter, "--count"]), "50");
    }
}

#[test]
fn concurrent_imports_with_an_equal_first_row_never_mix_silently() {
    let node = Node::start();
    let files = ["1", "2"].map(|n| save(&node, n, format!("n\n0\n{}", format!("{n}\n").repeat(500))));
    for prefix in ["a", "b", "c", "d", "e"] {
        let import = |file| node.run(&["import", "default", file, "--id-from-row", "--id-prefix", prefix]);
        let outputs = std::thread::scope(|scope| {
            files.each_ref().map(|file| scope.spawn(move || import(file))).map(|it| it.join().unwrap())
        });
        let is_reported = |output: &std::process::Output| {
            !output.status.success()
                || String::from_utf8_lossy(&output.stderr).contains("another client wrote")
        };
        assert!(outputs.iter().any(is_reported), "{outputs:?}");
    }
}

#[test]
fn the_header_is_found_without_the_name_of_a_column() {
    let node = Node::start();
    let file = save(&node, "rows", "r1,87\nr2,45\n");
    let import = ["import", "default", &file, "--id-from-row", "--overwrite"];
    assert!(node.refused(&import).contains("may be data instead of a header"));
    node.done(&[&import[..], &["--header-line", "1"]].concat());
    for (text, first) in [
        ("Fleet, in May\n\na;b\n1,5;2,5\n", r#"{"a":1.5,"b":2.5}"#),
        ("Fleet,,\n#,1990,1991\n1,x;y,3\n", r##"{"#":1,"1990":"x;y","1991":3}"##),
        ("\"\";\"x\"\n\"1\";2,125\n", r#"{"x":2.125}"#),
        (",0\n0,7\n", r#"{"0":7}"#),
        ("name\nx\ny;z\n", r#"{"name":"x"}"#),
    ] {
        save(&node, "rows", text);
        node.done(&import);
        assert_eq!(node.done(&["get", "default/1"]), first);
    }
}
