//! The versions of an object: 1 when it is created, incremented by each change until it is deleted.

use std::collections::BTreeMap;

/// The versions of one object as reported to clients, by revision; 0 for a delete.
#[derive(Debug, Clone, Default)]
pub(crate) struct Versions(BTreeMap<u64, u64>);

impl Versions {
    /// Records a reported version. Returns an error message if a different version was reported before.
    pub(crate) fn note(&mut self, revision: u64, version: u64) -> Option<String> {
        let known = *self.0.entry(revision).or_insert(version);
        (known != version).then(|| format!("revision {revision} has the versions {known} and {version}"))
    }

    /// Returns the first inconsistency, if any. Requires that all changes of the object are known.
    pub(crate) fn check(&self) -> Option<String> {
        let mut before = 0;
        for (revision, version) in &self.0 {
            if *version != 0 && *version != before + 1 {
                return Some(format!("version {version} at revision {revision} follows version {before}"));
            }
            before = *version;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(told: &[(u64, u64)]) -> Versions {
        let mut versions = Versions::default();
        for (revision, version) in told {
            assert_eq!(versions.note(*revision, *version), None);
        }
        versions
    }

    #[test]
    fn lost_or_double_counted_change_is_detected() {
        assert_eq!(versions(&[(3, 1), (9, 2), (9, 2), (10, 0), (12, 1)]).check(), None);
        let lost = versions(&[(3, 1), (9, 3)]).check();
        assert_eq!(lost.unwrap(), "version 3 at revision 9 follows version 1");
        assert!(versions(&[(3, 1), (4, 0), (9, 2)]).check().is_some());
        assert!(versions(&[(3, 1)]).note(3, 2).is_some());
    }
}
