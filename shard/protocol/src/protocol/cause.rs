//! The causes of a refusal that clients act on, but that have no code of their own.
//!
//! Released nodes state them only in the message. Its wording is therefore part of the protocol, and only this
//! file writes and reads it.

use std::fmt;

use super::refusal::{Code, Refusal};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The fact in which a client keeps a node's message that it has replaced.
const ORIGINAL: &str = "original";
/// How the released versions reject an operation, or a key of a description, that they do not know.
const UNKNOWN: [&str; 5] = [
    "invalid parameter op=",
    "unknown op=",
    "unknown key, ",
    " is not allowed, allowed are put, ",
    " is unknown here, ",
];

/// What a node objected to. It is displayed as the beginning of the refusal's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause<'a> {
    /// The node does not know this parameter. If the client does, the node runs an earlier version.
    UnknownParameter(&'a str),
    /// A collection needs more nodes than the cluster has.
    TooFewNodes {
        /// The requested number of replicas.
        replicas: usize,
        /// The number of nodes.
        nodes: usize,
    },
}

impl fmt::Display for Cause<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::UnknownParameter(name) => write!(f, "unknown parameter {:?}", format!("{name:.64}")),
            Cause::TooFewNodes { replicas, nodes } => {
                write!(f, "replicas is {replicas}, the cluster has {nodes} nodes")
            }
        }
    }
}

/// Compares the version that a node reports with that of this program.
pub fn compare_version(version: &str) -> std::cmp::Ordering {
    let numbers =
        |version: &str| Vec::from_iter(version.split('.').map_while(|part| part.parse::<u32>().ok()));
    numbers(version).cmp(&numbers(VERSION))
}

impl Refusal {
    /// Rejects an unknown operation, parameter or key of a description. The fact `version` lets a client tell a
    /// mistake from a feature that the node lacks.
    pub fn unknown(message: impl Into<String>) -> Self {
        Refusal::new(Code::InvalidParameter, message).with("version", VERSION)
    }

    /// Returns whether the node does not know a part of the request, and is older than this program.
    pub fn is_from_older_version(&self) -> bool {
        let version = self.facts.get("version").and_then(|version| version.as_str());
        self.code == Code::InvalidParameter
            && compare_version(version.unwrap_or_default()).is_lt()
            && (matches!(self.cause(), Some(Cause::UnknownParameter(_)))
                || UNKNOWN.iter().any(|wording| self.message.contains(wording)))
    }

    /// Replaces the message, and keeps its [cause](Refusal::cause).
    #[must_use]
    pub fn reworded(mut self, message: String) -> Self {
        let original = std::mem::replace(&mut self.message, message);
        self.facts.entry(ORIGINAL).or_insert_with(|| original.into());
        self
    }

    /// Returns the cause, whichever version the node runs.
    pub fn cause(&self) -> Option<Cause<'_>> {
        let message = self.facts.get(ORIGINAL).and_then(|message| message.as_str()).unwrap_or(&self.message);
        let between = |start: &str, end: &str| message.strip_prefix(start)?.split_once(end);
        let of_0_1 = || between("\"", "\" is no parameter of ");
        if let Some((name, _)) = between("unknown parameter \"", "\"").or_else(of_0_1) {
            return Some(Cause::UnknownParameter(name));
        }
        let (replicas, rest) = between("replicas is ", ", the cluster has ")?;
        Some(Cause::TooFewNodes {
            replicas: replicas.parse().ok()?,
            nodes: rest.strip_suffix(" nodes")?.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_recognized_in_the_messages_of_all_released_versions() {
        let (unknown, too_few) =
            (Cause::UnknownParameter("indexed"), Cause::TooFewNodes { replicas: 3, nodes: 1 });
        for (message, cause) in [
            (r#""indexed" is no parameter of a read, allowed are limit"#, Some(unknown)),
            (r#"unknown parameter "indexed" for a read, expected one of limit"#, Some(unknown)),
            ("replicas is 3, the cluster has 1 nodes", Some(too_few)),
            (&unknown.to_string(), Some(unknown)),
            (&too_few.to_string(), Some(too_few)),
            ("replicas is 9, must be 1 to 7", None),
            (r#"no index "indexed""#, None),
            ("", None),
        ] {
            assert_eq!(Refusal::parameter(message).cause(), cause, "{message}");
            assert_eq!(Refusal::parameter(message).reworded("other".into()).cause(), cause, "{message}");
        }
    }

    #[test]
    fn the_version_is_blamed_only_for_what_an_older_node_does_not_know() {
        for (message, is_unknown) in [
            (r#""where" is no parameter of a read, allowed are limit"#, true),
            (r#"op="merge" is not allowed, allowed are put, delete, increment, touch, txn"#, true),
            ("op=repartition is unknown here, allowed is create", true),
            (r#"invalid parameter op="fail", expected one of put"#, true),
            ("unknown op=finalize for this key; expected status", true),
            ("capture: unknown key, allowed are name", true),
            (r#"no index "age""#, false),
        ] {
            let refusal = Refusal::parameter(message);
            assert_eq!(refusal.is_from_older_version(), is_unknown, "{message}");
            assert!(!Refusal::unknown(message).is_from_older_version(), "{message}");
            assert!(!refusal.with("version", "10.0.0").is_from_older_version(), "{message}");
        }
    }
}
