//! Decides when a node with `zenoh.without_majority: close` turns its clients away. Reads no clock.

use std::time::Duration;

/// Longer than an election, or than the reconnection of two nodes.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Isolation {
    since: Option<Duration>,
}

impl Isolation {
    /// Returns whether the node has lacked a majority for too long.
    pub(super) fn observe(&mut self, lacks_majority: bool, now: Duration) -> bool {
        self.since = lacks_majority.then(|| self.since.unwrap_or(now));
        self.since.is_some_and(|since| now >= since + GRACE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_uninterrupted_loss_counts_and_it_ends_with_the_majority() {
        let mut isolation = Isolation::default();
        let seen = [(true, 0), (true, 4), (false, 5), (true, 6), (true, 10), (true, 11), (false, 12)];
        let closed =
            seen.into_iter().filter(|(lacks, at)| isolation.observe(*lacks, Duration::from_secs(*at)));
        assert_eq!(Vec::from_iter(closed), [(true, 11)]);
    }
}
