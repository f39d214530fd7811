//! A publisher behind a link that drops samples, and on which heartbeats and replies overtake them.

use std::collections::VecDeque;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::cluster::capture::CaptureSpec;

const NAME: &str = "0/map/nav_msgs::msg::dds_::OccupancyGrid_/RIHS01_5a";
const ID: PublisherId = PublisherId { session: 7, entity: Some(1) };
const TICK: Duration = Duration::from_millis(50);

fn sample(number: u32) -> Published {
    Published { publisher: Some(ID), number: Some(number), ..Published::default() }
}

fn capture(series: Option<Duration>) -> (Capture, ObjectKey) {
    let mut capture = Capture::new(&CaptureSpec::new("0/**")).unwrap();
    capture.series = series;
    let key = capture.stored_key(NAME).unwrap();
    (capture, key)
}

/// Returns the number of published samples, and the stored ones in order.
fn run(seed: u64, series: Option<Duration>) -> (u32, Vec<u32>) {
    let mut random = StdRng::seed_from_u64(seed);
    let (capture, stored) = capture(series);
    let key = Subject { capture: &capture, name: NAME, stored: &stored };
    let loss = f64::from(random.random_range(0..=4)) / 4.0;
    let mut published = random.random_range(0..3);
    let mut announced = published;
    let mut publishers = Publishers::default();
    let mut link = VecDeque::new();
    let mut reply = None;
    let mut written = Vec::new();
    publishers.set_serving(true, Duration::ZERO);
    publishers.announce(key, ID, true, Duration::ZERO);
    for tick in 0..600 {
        let now = TICK * tick;
        if tick < 200 && random.random_bool(0.1) {
            link.extend((!random.random_bool(loss)).then_some(published));
            published += 1;
        }
        if tick < 220 && random.random_bool(0.01) {
            reply = None;
            publishers.set_serving(true, now);
        }
        if tick % 10 == 0 && announced < published {
            announced = published;
            publishers.heartbeat(key, ID, published - 1, now);
        }
        if random.random_bool(0.3)
            && let Some(number) = link.pop_front()
            && publishers.arrive(key, &sample(number), || now)
        {
            written.push(number);
        }
        if let Some((_, requests)) = publishers.take_due(now) {
            let Request { is_check, missing, depth, .. } = requests[0].clone();
            let is_wanted =
                |number: &u32| is_check || depth == 1 || missing.as_ref().unwrap().contains(number);
            let cached: Vec<_> = (published.saturating_sub(depth)..published).filter(is_wanted).collect();
            assert!(reply.replace((requests, cached)).is_none(), "seed {seed}: two requests in flight");
        }
        if let Some((requests, cached)) = reply.take_if(|_| random.random_bool(0.1)) {
            let is_new = |number| requests[0].is_check && !written.contains(&number);
            let replies = cached.into_iter().map(|number| (sample(number), is_new(number))).collect();
            let recovered = publishers.complete(&stored, &requests, replies, now);
            assert_eq!(recovered.lost, 0, "seed {seed}");
            written.extend(recovered.samples.iter().filter_map(|sample| sample.number));
        }
    }
    assert!(publishers.is_idle() && reply.is_none(), "seed {seed}: requests never end");
    (published, written)
}

#[test]
fn a_capture_ends_with_the_newest_sample_and_never_goes_back() {
    for seed in 0..2000 {
        let (published, written) = run(seed, None);
        assert_eq!(written.last().copied(), published.checked_sub(1), "seed {seed}");
        assert!(written.is_sorted_by(|earlier, later| earlier < later), "seed {seed}: {written:?}");
    }
}

#[test]
fn a_series_stores_every_cached_sample() {
    for seed in 0..2000 {
        let (published, written) = run(seed, Some(Duration::MAX));
        assert_eq!(BTreeSet::from_iter(written), BTreeSet::from_iter(0..published), "seed {seed}");
    }
}

#[test]
fn a_missing_sample_is_lost_with_its_publisher_unless_a_command_replaced_it() {
    for has_command in [false, true] {
        let (capture, stored) = capture(None);
        let key = Subject { capture: &capture, name: NAME, stored: &stored };
        let mut publishers = Publishers::default();
        publishers.set_serving(true, Duration::ZERO);
        publishers.announce(key, ID, true, Duration::ZERO);
        publishers.heartbeat(key, ID, 0, Duration::ZERO);
        publishers.announce(key, ID, false, Duration::ZERO);
        let mut is_lost = false;
        while let Some((_, requests)) = publishers.take_due(Duration::MAX) {
            if has_command {
                publishers.supersede(&stored);
            }
            is_lost |= publishers.complete(&stored, &requests, Vec::new(), Duration::ZERO).is_newest_lost;
        }
        assert_eq!(is_lost, !has_command);
    }
}

#[test]
fn samples_without_numbers_leave_no_state() {
    let (capture, stored) = capture(None);
    let key = Subject { capture: &capture, name: NAME, stored: &stored };
    let mut publishers = Publishers::default();
    assert!(publishers.arrive(key, &Published { number: None, ..sample(0) }, || unreachable!()));
    assert!(publishers.is_empty());
}

#[test]
fn a_token_is_reported_even_if_its_first_sample_makes_a_request_unnecessary() {
    let (capture, stored) = capture(None);
    let key = Subject { capture: &capture, name: NAME, stored: &stored };
    let mut publishers = Publishers::default();
    publishers.set_serving(true, Duration::ZERO);
    publishers.announce(key, ID, true, Duration::ZERO);
    publishers.arrive(key, &sample(0), || Duration::ZERO);
    publishers.announce(key, ID, false, Duration::ZERO);
    assert!(publishers.take_due(TICK).is_none());
    assert_eq!([publishers.take_announced(9), publishers.take_announced(9)], [vec![stored], vec![]]);
}

#[test]
fn a_check_decides_on_the_sample_of_a_first_heartbeat() {
    for (series, has_token, is_new) in (0..8).map(|it| ((it & 1 > 0).then_some(TICK), it & 2 > 0, it & 4 > 0))
    {
        let (capture, stored) = capture(series);
        let key = Subject { capture: &capture, name: NAME, stored: &stored };
        let mut publishers = Publishers::default();
        publishers.set_serving(true, Duration::ZERO);
        if has_token {
            publishers.announce(key, ID, true, Duration::ZERO);
        }
        publishers.heartbeat(key, ID, 0, TICK);
        let (_, requests) = publishers.take_due(TICK * 10).unwrap();
        assert!(requests[0].is_check);
        let recovered = publishers.complete(&stored, &requests, vec![(sample(0), is_new)], TICK * 10);
        assert_eq!((recovered.samples.len(), recovered.lost), (usize::from(is_new), 0));
    }
}
