//! `If-Match` and `If-None-Match`, as RFC 9110, 13.1 defines them. Besides entity tags, they take a bare revision.

use std::fmt;

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::error::{HttpError, Result};
use super::headers::{invalid, lines};

/// Maximum number of this cluster's tags in a header. A write tries each tag of `If-Match` in turn.
const MAX_TAGS: usize = 64;

/// The version of an object. Revisions start again in a new incarnation, so an entity tag has both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tag {
    pub(super) revision: u64,
    /// `None` for a bare revision.
    pub(super) incarnation: Option<u128>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Tags {
    /// `*`.
    Any,
    /// In ascending order, without those that cannot match.
    Listed(Vec<Tag>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    pub(super) matching: Option<Tags>,
    pub(super) not_matching: Option<Tags>,
}

impl Conditions {
    pub(super) fn parse(headers: &HeaderMap) -> Result<Self> {
        Ok(Conditions {
            matching: tags(headers, &header::IF_MATCH)?,
            not_matching: tags(headers, &header::IF_NONE_MATCH)?,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Conditions::default()
    }

    /// Fails unless `If-Match` holds for a key that has a value.
    pub(super) fn check_matching(&self, current: Tag) -> Result<()> {
        if self.matching.as_ref().is_none_or(|tags| tags.contain(current)) {
            Ok(())
        } else {
            Err(conflict(current))
        }
    }

    /// Returns whether `If-None-Match` fails for a key that has a value.
    pub(super) fn is_excluded(&self, current: Tag) -> bool {
        self.not_matching.as_ref().is_some_and(|tags| tags.contain(current))
    }

    /// Fails if `If-Match` lists tags, for a resource that has none.
    pub(super) fn check_untagged(&self) -> Result<()> {
        if matches!(self.matching, Some(Tags::Listed(_))) { Err(no_match()) } else { Ok(()) }
    }

    /// Like `check_untagged`, for an administrative operation. All but a creation need their resource to exist.
    pub(super) fn check_operation(&self, op: &str) -> Result<()> {
        let contradicting =
            if matches!(op, "create" | "restore") { &self.matching } else { &self.not_matching };
        if *contradicting == Some(Tags::Any) {
            let error = HttpError::new(Code::Conflict, "the operation cannot succeed under this condition");
            return Err(error.with_status(StatusCode::PRECONDITION_FAILED));
        }
        self.check_untagged()
    }
}

impl Tags {
    fn contain(&self, current: Tag) -> bool {
        let is_current = |tag: &Tag| *tag == current || *tag == Tag { incarnation: None, ..current };
        match self {
            Tags::Any => true,
            Tags::Listed(tags) => tags.iter().any(is_current),
        }
    }
}

impl Tag {
    fn parse(text: &str) -> Option<Tag> {
        let (incarnation, revision) =
            text.split_once('-').map_or((None, text), |(first, rest)| (Some(first), rest));
        let is_valid = revision.bytes().all(|byte| byte.is_ascii_digit())
            && incarnation.is_none_or(|it| it.len() == 32 && it.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let incarnation = incarnation.map(|it| u128::from_str_radix(it, 16)).transpose().ok()?;
        is_valid.then_some(Tag { revision: revision.parse().ok()?, incarnation })
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.incarnation {
            Some(incarnation) => write!(f, "\"{incarnation:032x}-{}\"", self.revision),
            None => write!(f, "{}", self.revision),
        }
    }
}

/// Returns the refusal for an object whose version fails a condition.
pub(super) fn conflict(current: Tag) -> HttpError {
    let refusal = Refusal::new(Code::Conflict, format!("the object is at revision {}", current.revision));
    HttpError::from(refusal.with("revision", current.revision)).with_status(StatusCode::PRECONDITION_FAILED)
}

/// Returns the refusal for an `If-Match` that nothing can satisfy.
pub(super) fn no_match() -> HttpError {
    HttpError::new(Code::Conflict, "If-Match has no strong ETag of this resource")
        .with_status(StatusCode::PRECONDITION_FAILED)
}

fn tags(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>> {
    let lines = lines(headers, name)?;
    if lines.is_empty() {
        return Ok(None);
    }
    let malformed = || invalid(&format!("{name} must be *, or a list of ETags or revisions"));
    let (text, mut listed) = (lines.join(","), Vec::new());
    let mut rest = text.trim_matches([',', ' ', '\t']);
    // An empty header is more likely an empty variable than a wish for no condition.
    if rest.is_empty() {
        return Err(malformed());
    }
    if rest.split(',').all(|item| item.trim() == "*") {
        return Ok(Some(Tags::Any));
    }
    while !rest.is_empty() {
        let strong = rest.strip_prefix("W/").unwrap_or(rest);
        // `If-Match` compares strongly, so a weak tag never matches there.
        let can_match = strong.len() == rest.len() || name == header::IF_NONE_MATCH;
        let (tag, after) = match strong.strip_prefix('"') {
            // A tag of another server may contain commas.
            Some(quoted) => {
                quoted.split_once('"').map(|(tag, after)| (Tag::parse(tag), after)).ok_or_else(malformed)?
            }
            None => {
                let (bare, after) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
                (Some(Tag::parse(bare.trim_end()).ok_or_else(malformed)?), after)
            }
        };
        if !after.is_empty() && !after.trim_start().starts_with(',') {
            return Err(malformed());
        }
        listed.extend(tag.filter(|_| can_match));
        rest = after.trim_start_matches([',', ' ', '\t']);
    }
    listed.sort_unstable();
    listed.dedup();
    if listed.len() > MAX_TAGS {
        return Err(invalid(&format!("{name} has more than {MAX_TAGS} tags")));
    }
    Ok(Some(Tags::Listed(listed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_match_compares_strongly_and_if_none_match_weakly() {
        let current = Tag { revision: 7, incarnation: Some(1) };
        let other = Tag { incarnation: Some(2), ..current };
        for (text, expected) in [
            ("*".to_owned(), Some((true, true))),
            (current.to_string(), Some((true, true))),
            (format!("\"a,b\" , ,{other},{current}"), Some((true, true))),
            ("6, 7".to_owned(), Some((true, true))),
            (format!("W/{current}"), Some((false, true))),
            (other.to_string(), Some((false, false))),
            ("\"*\"".to_owned(), Some((false, false))),
            (String::new(), None),
            ("new".to_owned(), None),
            ("+7".to_owned(), None),
            ("\"7".to_owned(), None),
            ("\"6\"\"7\"".to_owned(), None),
            (format!("*, {current}"), None),
        ] {
            let headers = [header::IF_MATCH, header::IF_NONE_MATCH].map(|name| (name, text.parse().unwrap()));
            let conditions = Conditions::parse(&HeaderMap::from_iter(headers)).ok();
            let results = conditions.map(|it| (it.check_matching(current).is_ok(), it.is_excluded(current)));
            assert_eq!(results, expected, "{text}");
        }
    }
}
