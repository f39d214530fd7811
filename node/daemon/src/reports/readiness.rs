//! The readiness of a node over its lifetime.

/// The result of the readiness checks at the last tick. Some checks apply only until the node is first ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Readiness {
    /// The node has not been ready since it started.
    #[default]
    Starting,
    Ready,
    /// The node was ready once, but a check fails now.
    NoLongerReady,
}

impl Readiness {
    /// Returns the state after the checks have passed or failed.
    pub(crate) fn next(self, checks_pass: bool) -> Self {
        match (self, checks_pass) {
            (_, true) => Readiness::Ready,
            (Readiness::Starting, false) => Readiness::Starting,
            (Readiness::Ready | Readiness::NoLongerReady, false) => Readiness::NoLongerReady,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Readiness::{NoLongerReady, Ready, Starting};

    #[test]
    fn a_node_that_was_ready_once_is_never_starting_again() {
        let states = [Starting, Ready, NoLongerReady];
        assert_eq!(states.map(|state| state.next(true)), [Ready; 3]);
        assert_eq!(states.map(|state| state.next(false)), [Starting, NoLongerReady, NoLongerReady]);
    }
}
