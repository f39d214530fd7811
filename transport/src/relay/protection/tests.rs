use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use zenoh_codec::{RCodec, Zenoh080};
use zenoh_protocol::core::{CongestionControl, Priority, Reliability, WireExpr};
use zenoh_protocol::network::{
    Declare, DeclareBody, DeclareKeyExpr, DeclareSubscriber, NetworkBody, NetworkMessage, Push, push,
};
use zenoh_protocol::transport::{Frame, TransportBody, frame};
use zenoh_protocol::zenoh::{PushBody, Put};

use super::backlog::{BURST_BYTES, Backlog};
use super::batch::{Batch, Format};
use super::budget::{Budget, Usage, choose};
use super::editor::Editor;
use super::key_ids::{KeyIds, Renewal};
use super::resumed::FirstFrames;

const MIB: usize = 1 << 20;
/// Without priorities, so that the editor sees samples.
const FORMAT: Format =
    Format { control: Priority::DEFAULT, has_compression: true, payload_bytes: 10_000, sn_mask: 0x7f };

fn sample(bytes: usize, congestion: CongestionControl) -> NetworkMessage {
    let ext_qos = push::ext::QoSType::new(Priority::DEFAULT, congestion, false);
    let put = PushBody::Put(Put { payload: vec![7; bytes].into(), ..Put::default() });
    NetworkBody::Push(Push { wire_expr: WireExpr::from("a"), ext_qos, ..put.into() }).into()
}

fn framed(sn: u32, priority: Priority, message: NetworkMessage) -> Vec<u8> {
    let (ext_qos, mut bytes) = (frame::ext::QoSType::new(priority), Vec::new());
    let frame = Frame { reliability: Reliability::Reliable, sn, ext_qos, payload: vec![message] };
    FORMAT.write(TransportBody::Frame(frame), &mut bytes).unwrap();
    bytes
}

fn batches(mut bytes: &[u8]) -> impl Iterator<Item = Batch<'_>> {
    std::iter::from_fn(move || Batch::take(&mut bytes, FORMAT).unwrap())
}

fn edited(editor: &mut Editor, sn: u32, replacement: Vec<NetworkMessage>) -> Vec<u8> {
    let original = framed(sn, Priority::DEFAULT, sample(1, CongestionControl::Block));
    editor.apply(&batches(&original).next().unwrap(), &mut |_| Some(replacement.clone())).unwrap().unwrap()
}

#[test]
fn messages_that_overflow_their_batch_arrive_with_consecutive_numbers() {
    let sent = [6_000, 6_000, 25_000, 10].map(|bytes| sample(bytes, CongestionControl::Block)).to_vec();
    let mut editor = Editor::new(FORMAT);
    let bytes = [125, 126].map(|sn| edited(&mut editor, sn, sent.clone())).concat();
    let (mut numbers, mut received, mut partial) = (Vec::new(), Vec::new(), Vec::new());
    for batch in batches(&bytes) {
        assert!(batch.bytes.len() <= FORMAT.payload_bytes + 16);
        match batch.decode().unwrap().remove(0) {
            TransportBody::Frame(frame) => {
                numbers.push(frame.sn);
                received.extend(frame.payload);
            }
            TransportBody::Fragment(fragment) => {
                assert_eq!(fragment.ext_first.is_some(), partial.is_empty());
                numbers.push(fragment.sn);
                partial.extend_from_slice(&fragment.payload);
                if !fragment.more {
                    received
                        .push(Zenoh080::new().read(&mut std::mem::take(&mut partial).as_slice()).unwrap());
                }
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(numbers, [125, 126, 127, 0, 1, 2, 3, 4, 5, 6, 7, 8]);
    assert!(received == [sent.clone(), sent].concat());
}

#[test]
fn only_whole_samples_that_allow_it_are_dropped() {
    for congestion in [CongestionControl::Drop, CongestionControl::BlockFirst, CongestionControl::Block] {
        for (size, is_congested) in [(100, true), (25_000, true), (25_000, false)] {
            let bytes = edited(&mut Editor::new(FORMAT), 0, vec![sample(size, congestion)]);
            let mut backlog = Backlog::new(FORMAT);
            for (index, batch) in batches(&bytes).enumerate() {
                // The first fragment decides.
                backlog.push(&batch, is_congested == (index == 0), Duration::ZERO).unwrap();
            }
            let is_dropped = is_congested && congestion != CongestionControl::Block;
            assert_eq!(backlog.bytes(), if is_dropped { 0 } else { bytes.len() }, "{congestion:?} {size}");
        }
    }
}

#[test]
fn a_connection_is_resumed_if_a_priority_does_not_begin_with_the_announced_number() {
    let is_resumed = |frames: &[(Priority, u32)], seconds| {
        let mut first = FirstFrames::new(Some(7));
        let bytes = frames
            .iter()
            .flat_map(|(priority, sn)| framed(*sn, *priority, sample(1, CongestionControl::Block)));
        batches(&Vec::from_iter(bytes)).any(|batch| first.is_resumed(&batch, || Duration::from_secs(seconds)))
    };
    assert!(!is_resumed(&[(Priority::Control, 7), (Priority::Control, 9), (Priority::Data, 7)], 0));
    let resumed = [(Priority::RealTime, 7), (Priority::Data, 8)];
    assert!(is_resumed(&resumed, 1) && !is_resumed(&resumed, 60));
}

#[test]
fn urgent_batches_overtake_a_backlog() {
    let sent =
        [Priority::Data, Priority::RealTime].map(|it| framed(0, it, sample(1, CongestionControl::Block)));
    let mut backlog = Backlog::new(FORMAT);
    batches(&sent.concat()).for_each(|batch| backlog.push(&batch, false, Duration::ZERO).unwrap());
    assert_eq!(backlog.pop(Duration::ZERO).unwrap(), sent[1]);
}

/// Offers 50 kB every millisecond to a client that reads as much at each `interval`. Returns the largest backlog, and
/// the share of the time in which zenoh waited.
fn offer(congestion: CongestionControl, interval: u64) -> (usize, f64) {
    let bytes = framed(0, Priority::Data, sample(50_000, congestion));
    let (batch, mut backlog) = (batches(&bytes).next().unwrap(), Backlog::new(FORMAT));
    let (mut largest, mut waited) = (0, 0.0);
    for millis in 0..1_000 {
        let now = Duration::from_millis(millis);
        match backlog.makes_zenoh_wait(now) {
            true => waited += 0.001,
            false => backlog.push(&batch, backlog.is_congested(Priority::Data, true, now), now).unwrap(),
        }
        if millis % interval == 0 {
            backlog.pop(now);
        }
        largest = largest.max(backlog.bytes());
    }
    (largest, waited)
}

#[test]
fn zenoh_waits_only_for_a_quick_client_and_samples_never_pile_up() {
    assert!(matches!(offer(CongestionControl::Block, 4), (..MIB, 0.7..)));
    assert!(matches!(offer(CongestionControl::Block, 400), (40_000_000.., ..0.05)));
    assert!((BURST_BYTES..BURST_BYTES + MIB).contains(&offer(CongestionControl::Drop, 400).0));
}

#[test]
fn a_full_budget_evicts_one_stalled_client_at_a_time() {
    let (budget, evicted) = (Budget::new(16 * MIB, false), [(); 3].map(|()| CancellationToken::new()));
    let [mut robot, mut small, mut large] = evicted.each_ref().map(|evicted| budget.share(evicted));
    let (stalled, reading) =
        (Instant::now() - Duration::from_secs(3), Instant::now() + Duration::from_secs(60));
    assert!(small.update(4 * MIB, stalled) && large.update(5 * MIB, stalled));
    assert!(!robot.update(8 * MIB, reading) && !robot.update(8 * MIB, reading));
    assert_eq!(evicted.each_ref().map(CancellationToken::is_cancelled), [false, false, true]);
    drop(large);
    assert!(robot.update(8 * MIB, reading));
    drop((robot, small));
    assert_eq!(budget.used(), 0);
}

#[test]
fn a_full_budget_never_waits_in_a_cluster_and_spares_earlier_readers_and_small_backlogs() {
    let usage = |mib, age, idle| Usage {
        bytes: mib * MIB,
        age: Duration::from_millis(age),
        idle: Duration::from_millis(idle),
    };
    let (robot, hiccup) = (usage(8, 5_000, 500), usage(1, 5, 5));
    for other in [usage(1, 9_000, 3_000), usage(20, 9_000, 0), usage(7, 100, 100), usage(7, 4_000, 10)] {
        assert_eq!(choose(&[robot, other, hiccup], false), Some(1));
        assert_eq!(choose(&[robot, other, hiccup], true), None);
    }
}

#[test]
fn ids_that_are_in_use_renew_a_connection_only_when_they_run_out() {
    let renewal = |keys, subscribers| {
        let (mut ids, key) = (KeyIds::default(), WireExpr::empty);
        let keys = (1..=keys).map(|id| DeclareBody::DeclareKeyExpr(DeclareKeyExpr { id, wire_expr: key() }));
        let subscribers = (0..subscribers)
            .map(|id| DeclareBody::DeclareSubscriber(DeclareSubscriber { id, wire_expr: key() }));
        for body in keys.chain(subscribers) {
            let (interest_id, ext_qos, ext_tstamp, ext_nodeid) = Default::default();
            ids.record(&NetworkBody::Declare(Declare { interest_id, ext_qos, ext_tstamp, ext_nodeid, body }));
        }
        ids.renewal(true)
    };
    let found = [renewal(30_000, 30_000), renewal(5_000, 0), renewal(9_000, 0), renewal(60_000, 60_000)];
    assert_eq!(found, [Renewal::NotNeeded, Renewal::WhenIdle, Renewal::Now, Renewal::Exhausted]);
}
