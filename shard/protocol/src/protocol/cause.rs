//! The causes of a refusal that clients act on, but that have no code of their own.
//!
//! Released nodes state them only in the message. Its wording is therefore part of the protocol, and only this
//! file writes and reads it.

use std::fmt;

use super::refusal::Refusal;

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

impl Refusal {
    /// Returns the cause, whichever version the node runs.
    pub fn cause(&self) -> Option<Cause<'_>> {
        let between = |start: &str, end: &str| self.message.strip_prefix(start)?.split_once(end);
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
        }
    }
}
