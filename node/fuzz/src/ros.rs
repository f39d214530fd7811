//! The `.msg` texts of the types `A`, `B` and so on, separated by `;`, and from the first null byte on a message of `A`.

use odgm_shard::ros::{DefinitionError, RosType, TypeName};
use odgm_storage::json::parse;

const POINTERS: [&str; 6] = ["/a", "/b/1", "/c/1/a", "/c/0/b", "/d", "/b/18446744073709551615"];

pub(crate) fn run(input: &[u8]) -> bool {
    let (texts, message) = input.split_at(input.iter().position(|byte| *byte == 0).unwrap_or(input.len()));
    let texts = String::from_utf8_lossy(texts);
    let mut source = |wanted: &TypeName| {
        let found = ('A'..='Z').zip(texts.split(';')).find(|(letter, _)| wanted.name.starts_with(*letter));
        found.map(|(_, text)| text.to_owned()).ok_or_else(|| DefinitionError("missing".into()))
    };
    let root = "p/A".parse().expect("the name is valid");
    let Ok(ros_type) = RosType::collect(&root, None, &mut source) else { return false };
    let decoder = ros_type.decoder(&format!("0/t/{}", ros_type.key_suffix().expect("the type is valid")));
    let (whole, start, fields) =
        (decoder.json(message, usize::MAX), decoder.json(message, 9), decoder.fields(message, &POINTERS));
    assert_eq!([whole.is_ok(), start.is_ok(), fields.is_ok()], [decoder.check(message).is_ok(); 3]);
    let (Ok(whole), Ok(start), Ok(fields)) = (whole, start, fields) else { return false };
    assert!(whole.text.starts_with(&start.text) && start.is_whole == (start.text == whole.text));
    let [whole, fields] =
        [whole.text.as_bytes(), &fields.payload[..]].map(|json| parse(json).expect("valid JSON"));
    for pointer in POINTERS {
        let [all, some] = [&whole, &fields]
            .map(|json| json.pointer(pointer).map(|it| (!it.is_array() && !it.is_object()).then_some(it)));
        assert_eq!(all, some, "{pointer}");
    }
    true
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 4] = [
        b"bool a true # note\nint16[] b\nint8 K=1\nfloat64 d\0\x01\0\0\x01...\x02\0\0\0aabb....12345678",
        b"p/B[<=2] c\nC d;float32 a\nstring<=3 b;\0\0\0\0\0\0\0\x02\x7f\xc0\0\0\0\0\0\x04abc\0aaaa\0\0\0\x01\0.",
        b"wstring a\nstring[2] b\0\x01\0\0\x01\0\0\0a\0\0\0\x02\0\0\0\"\0..\x03\0\0\0\xc3\xbc\0",
        b"uint64 a\nbyte[3] b\0\x01\0\x0112345678abc.",
    ];
    seeds.map(Vec::from).into()
}
