//! Decides until when another replica may have accepted writes that this one has not seen. All times are uptimes.

use std::time::Duration;

/// How long a replica that is reachable again may still be serving, because it has not noticed that yet.
const REJOINING: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct CutOff {
    lasts: bool,
    ended: Option<Duration>,
    /// Whether all were reachable at some time. Until then, they are usually just starting.
    was_whole: bool,
}

impl CutOff {
    /// Records whether another replica is unreachable.
    pub(super) fn update(&mut self, is_cut_off: bool, now: Duration) {
        if std::mem::replace(&mut self.lasts, is_cut_off) && !is_cut_off {
            self.ended = Some(if self.was_whole { now + REJOINING } else { now });
        }
        self.was_whole |= !is_cut_off;
    }

    pub(super) fn last(&self, now: Duration) -> Option<Duration> {
        if self.lasts { Some(now) } else { self.ended.map(|ended| ended.min(now)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_cut_off_until_the_other_has_noticed_its_return() {
        let (mut cut_off, at) = (CutOff::default(), Duration::from_secs);
        assert_eq!(cut_off.last(at(0)), None);
        for (now, is_cut_off, expected) in
            [(0, true, 9), (10, false, 10), (20, true, 29), (30, true, 39), (40, false, 43), (50, false, 43)]
        {
            cut_off.update(is_cut_off, at(now));
            assert_eq!(cut_off.last(at(now + 9)), Some(at(expected)), "{now}");
        }
    }
}
