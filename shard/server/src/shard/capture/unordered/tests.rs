use super::*;
use crate::state::Origin;

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn door() -> ObjectKey {
    "door".parse().unwrap()
}

fn doubted(doubt: Doubt, now: Duration) -> Unordered {
    let unordered = Unordered::default();
    unordered.insert(door(), doubt, now);
    unordered
}

fn is_reported(unordered: &Unordered, now: Duration) -> bool {
    unordered.first(1, now, None) == (vec![door()], 1)
}

#[test]
fn a_key_is_reported_after_a_grace_period_and_not_for_ever() {
    let unordered = doubted(Doubt::Guess, at(0));
    assert_eq!([at(0), GRACE, REPORTED].map(|now| is_reported(&unordered, now)), [false, true, false]);
}

#[test]
fn a_report_outlasts_a_split() {
    let (unordered, healed) = (doubted(Doubt::Guess, at(0)), 5 * REPORTED);
    let count = |now| unordered.first(1, now, Some(healed)).1;
    assert_eq!([healed, healed + GRACE, healed + REPORTED].map(count), [1, 1, 0]);
}

#[test]
fn a_delete_ends_a_report_and_an_expiry_does_not() {
    for (ttl, now, revision, lasts) in
        [(None, 20, 1, false), (Some(10), 5, 1, false), (Some(10), 10, 1, true), (Some(10), 20, 0, false)]
    {
        let unordered = doubted(Doubt::Guess, at(0));
        let delete = Change {
            key: door(),
            revision,
            created_revision: 0,
            version: 0,
            expires_unix_ms: 0,
            time: 0,
            kind: ChangeKind::Delete,
            origin: Origin::Command,
        };
        unordered.apply(&[delete], |_| ttl.map(at), at(now));
        assert_eq!(is_reported(&unordered, at(now)), lasts, "{ttl:?}, {now}");
    }
}

#[test]
fn a_late_stamp_is_reported_only_if_a_replica_was_unreachable_since_the_sample_arrived() {
    // A split that has just begun is noticed only after the sample was written.
    for (arrived, has_stalled, cut_off, expected) in [
        (10, false, 9, false),
        (10, false, 11, true),
        (10, false, 72, true),
        (10, false, 74, false),
        (70, false, 70, false),
        (70, true, 70, true),
        (70, true, 69, false),
    ] {
        let suspect = Suspect { command: None, sample: at(arrived), stamped: Some(at(70)) };
        let unordered = doubted(Doubt::Suspect(suspect), at(70));
        for now in 70..80 {
            unordered.judge_suspects(
                at(now),
                (cut_off <= now).then(|| at(cut_off)),
                |_, _| true,
                |_| has_stalled,
            );
        }
        assert_eq!(is_reported(&unordered, at(80)), expected, "{arrived}, {cut_off}");
    }
}

#[test]
fn a_suspect_is_reported_only_if_a_stall_becomes_known_in_time() {
    let suspect = Doubt::Suspect(Suspect { command: Some(at(0)), sample: at(0), stamped: None });
    for (judged, expected) in [(GRACE / 2, true), (GRACE, false)] {
        let unordered = doubted(suspect, at(0));
        unordered.judge_suspects(judged, None, |_, _| false, |_| true);
        assert!(!is_reported(&unordered, GRACE));
        unordered.judge_suspects(GRACE, None, |_, _| true, |_| true);
        assert_eq!((is_reported(&unordered, GRACE), unordered.has_suspects()), (expected, false));
    }
}
