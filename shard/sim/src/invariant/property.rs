//! The interface of an invariant.

use crate::facts::{Facts, Seen, Spot};

/// A property that must always hold. It counts each case that it judges in [`Facts::coverage`].
pub(crate) trait Invariant: Send {
    /// Returns the name of the invariant.
    fn name(&self) -> &'static str;

    /// Returns the document that requires the invariant.
    fn source(&self) -> &'static str;

    /// Checks an observation. `facts` do not include the observation yet.
    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String>;

    /// Checks the facts at the end of a run.
    fn end(&mut self, _facts: &Facts) -> Result<(), String> {
        Ok(())
    }
}
