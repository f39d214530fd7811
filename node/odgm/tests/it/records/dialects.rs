//! CSV from pandas, R and spreadsheets keeps its meaning, and each decision gets a note.

use odgm_harness::Node;

use super::contents::save;

/// A file with `'` for `"`, its options, the other fields of the object `a`, and a part of the notes.
const FILES: [[&str; 4]; 19] = [
    [",id,n\n0,a,1.0\n1,b,\n", "", "'n':1.0", "only numbers the rows"],
    [",id\n1990,a\n1991,b\n", "", "'_row':1990", "stored as"],
    ["'','id','v','n'\n'1','a','1.10',87\n", "", "'v':'1.10','n':87", "in quotes"],
    ["'','id','v'\n'1','a','1.10'\n", "", "'v':'1.10'", "in quotes"],
    ["'id','n'\n'a','1.10'\n", "", "'n':1.10", "stored as numbers"],
    ["'id','c','t','n'\n'a','NA',NA,NA\n'b',NA,'x',1\n", "", "'c':'NA'", "left out"],
    ["id,c,n\na,NA,1\nb,DE,NA\n", "", "'c':'NA','n':1", "--missing NA"],
    ["id,c,n\na,NA,1\nb,DE,-\n", "--missing NA --missing -", "'n':1", "[]"],
    [
        "id;n;m;ip\na;1,5;1.250;10.100.200.101\n",
        "",
        "'n':1.5,'m':1250,'ip':'10.100.200.101'",
        "decimal commas",
    ],
    ["id;n\na;1.250\nb;0.125\n", "", "'n':1.250", "[]"],
    ["id;n\na;1.250\n", "--decimal-point", "'n':1.250", "[]"],
    ["id\tn\na\t1.250\n", "", "'n':1.250", "decimal point"],
    ["id,n,m\na,'1,5',2\n", "--decimal-comma", "'n':1.5,'m':2", "[]"],
    ["id,n\na,1\nNorth Total,1\nb,2\n", "", "'n':1", "line 3 is imported, but may be a row of totals"],
    ["id,n\na,1\nb,4\nFleet,5\n", "", "'n':1", "line 4 is imported, but may be a row of totals"],
    ["'';'id';'n';'m';'i'\n'1';'a';1.125;2,5;NA\n'2';'b';1;2;Inf\n", "", "'n':1.125,'m':2.5", "left out"],
    ["id,n\na,1\nNew York,\n", "", "'n':1", "may be a footnote"],
    ["id,n\na,1\n1.73694E+18,2\n", "", "'n':1", "rounded"],
    ["from,today\nid,n\na,3\n", "--header-line 2", "'n':3", "[]"],
];

#[test]
fn cells_keep_their_meaning() {
    let node = Node::start();
    for [text, options, fields, note] in FILES {
        let file = save(&node, "table.csv", text.replace('\'', "\""));
        let mut arguments = vec!["import", "default", &file, "--id", "id"];
        arguments.extend(options.split_whitespace());
        let notes = node.json(&arguments)["notes"].to_string();
        assert!(notes.contains(note), "{text}: {notes}");
        let object = node.done(&["get", "default/a"]).replace('"', "'");
        assert_eq!(
            object.replace("'id':'a',", "").replace(",'id':'a'", ""),
            format!("{{{fields}}}"),
            "{text}"
        );
    }
}
