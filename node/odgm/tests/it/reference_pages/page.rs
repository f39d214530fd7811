//! Compares a page with its generated text, or writes it.

use std::path::Path;

/// What precedes this line is written by hand.
const MARK: &str =
    "<!-- The rest is generated: ODGM_WRITE_DOCS=1 cargo test -p odgm --test it reference_pages -->\n";

pub(super) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

pub(super) fn check(name: &str, generated: &str) {
    let page = root().join("docs/reference").join(name);
    let present = std::fs::read_to_string(&page).unwrap();
    let (introduction, _) = present.split_once(MARK).unwrap();
    let expected = format!("{introduction}{MARK}\n{}\n", generated.trim());
    if std::env::var_os("ODGM_WRITE_DOCS").is_some() {
        std::fs::write(&page, expected).unwrap();
    } else {
        let difference = present.lines().zip(expected.lines()).find(|(is, should)| is != should);
        assert!(present == expected, "regenerate {name} with ODGM_WRITE_DOCS=1: {difference:?}");
    }
}
