//! Finds the name that a misspelled one was meant to be.

/// Returns the name without case, separators and other punctuation.
pub fn squashed(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

/// Returns the number of wrong, missing, extra and swapped letters in `given`, if it is a likely slip for `name`.
pub fn slips(given: &str, name: &str) -> Option<usize> {
    let (given, name) = (squashed(given), squashed(name));
    let most = if name.len() < 9 { 1 } else { 2 };
    let is_comparable = given.len().abs_diff(name.len()) <= most;
    is_comparable.then(|| strsim::osa_distance(&given, &name)).filter(|slips| *slips <= most)
}

/// Returns the known name that is closest to `given`. Text after a separator such as `=` is taken for a value.
pub fn intended<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let start = given.split([':', '=', ' ']).next().unwrap_or(given);
    let distance = |name: &str| {
        let is_abbreviated = squashed(start).len() >= 4 && squashed(name).contains(&squashed(start));
        slips(start, name).or_else(|| is_abbreviated.then_some(name.len()))
    };
    known.into_iter().filter_map(|name| Some((distance(name)?, name))).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_recognized_and_other_words_are_not() {
        for (given, expected) in [
            ("tokn_file", Some("token_file")),
            ("tokenFile", Some("token_file")),
            ("token-file=/x", Some("token_file")),
            ("token", Some("token_file")),
            ("acess", Some("access")),
            ("lsiten", Some("listen")),
            ("port", None),
            ("", None),
        ] {
            assert_eq!(intended(given, ["access", "key_file", "listen", "token_file"]), expected, "{given}");
        }
    }
}
