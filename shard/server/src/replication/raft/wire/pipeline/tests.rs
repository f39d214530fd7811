//! Tests of the pipeline against a follower that replies on demand.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::BoxStream;
use openraft::errors::Unreachable;
use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::replication::raft::types::{Entry, LogId, Payload, Term, Vote};
use crate::runtime::CoreRuntime;

type Request = AppendEntriesRequest<Types<CoreRuntime>>;
type Reply = oneshot::Sender<Answer<CoreRuntime>>;

const NEVER: Duration = Duration::from_secs(3600);
const ROUND: Duration = Duration::from_millis(30);
/// The index that the other followers have reached.
const COMMITTED: u64 = 5;

fn at(index: u64) -> LogId {
    LogId { leader_id: Term::new(1), index }
}

/// Builds an append with `entries` entries after `prev`, possibly none.
fn append(prev: u64, entries: u64) -> Request {
    let entry = |index| Entry { log_id: at(index), payload: EntryPayload::Normal(Payload(vec![0].into())) };
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(at(prev)),
        leader_commit: Some(at(prev)),
        entries: (prev + 1..=prev + entries).map(entry).collect(),
    }
}

fn matched(index: u64) -> Answer<CoreRuntime> {
    Ok(Ok(Some(at(index))))
}

fn index(answer: Option<Answer<CoreRuntime>>) -> u64 {
    answer.unwrap().unwrap().unwrap().unwrap().index
}

/// An unanswered append: its entry count, its commit index and its reply channel.
type Unanswered = (usize, Option<u64>, Reply);

/// A follower that replies on demand.
#[derive(Clone, Default)]
struct Follower(Arc<Mutex<VecDeque<Unanswered>>>);

impl Follower {
    fn take(&self, request: Request) -> Sent<CoreRuntime> {
        let (reply, answer) = oneshot::channel();
        let commit = request.leader_commit.map(|commit| commit.index);
        let bytes = request.entries.len();
        self.0.lock().unwrap().push_back((request.entries.len(), commit, reply));
        let gone = || RPCError::Unreachable(Unreachable::from_string("gone"));
        Sent { bytes, answer: Box::pin(async move { answer.await.unwrap_or_else(|_| Err(gone())) }) }
    }

    /// Returns the entry count of each unanswered append.
    fn has(&self) -> Vec<usize> {
        self.0.lock().unwrap().iter().map(|(entries, ..)| *entries).collect()
    }

    /// Returns the commit index of each unanswered append.
    fn commits(&self) -> Vec<Option<u64>> {
        self.0.lock().unwrap().iter().map(|(_, commit, _)| *commit).collect()
    }

    fn answer(&self, answer: Answer<CoreRuntime>) {
        let (.., reply) = self.0.lock().unwrap().pop_front().unwrap();
        assert!(reply.send(answer).is_ok());
    }
}

type Piped =
    Pipeline<CoreRuntime, BoxStream<'static, Request>, Box<dyn FnMut(Request) -> Sent<CoreRuntime> + Send>>;

fn pipeline(follower: &Follower, round: Duration) -> (mpsc::UnboundedSender<Request>, Piped) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let input = futures_util::stream::unfold(receiver, |mut receiver| async move {
        mpsc::UnboundedReceiver::recv(&mut receiver).await.map(|request| (request, receiver))
    });
    let follower = follower.clone();
    let rounds = Some(Rounds { origin: Instant::now(), length: round });
    let options = PipelineOptions { window_bytes: 100, rounds };
    (
        sender,
        Pipeline::new(
            options,
            Arc::new(|| Some(COMMITTED)),
            input.boxed(),
            Box::new(move |request| follower.take(request)),
        ),
    )
}

/// Polls the pipeline until it is pending.
async fn stir(pipeline: &mut Piped) {
    let mut next = std::pin::pin!(pipeline.next());
    poll_fn(|context| {
        assert!(next.as_mut().poll(context).is_pending());
        Poll::Ready(())
    })
    .await;
}

#[tokio::test]
async fn empty_append_is_merged_with_the_next_entries() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, NEVER);
    input.send(append(5, 0)).unwrap();
    input.send(append(5, 0)).unwrap();
    stir(&mut pipeline).await;
    assert!(follower.has().is_empty());
    input.send(append(5, 2)).unwrap();
    stir(&mut pipeline).await;
    assert_eq!(follower.has(), [2]);
    follower.answer(matched(7));
    assert_eq!(index(pipeline.next().await), 7);
    drop(input);
    assert!(pipeline.next().await.is_none());
}

#[tokio::test]
async fn empty_append_is_sent_alone_after_a_delay_or_at_end_of_input() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, Duration::from_millis(1));
    input.send(append(5, 0)).unwrap();
    let answering = async {
        while follower.has().is_empty() {
            tokio::task::yield_now().await;
        }
        follower.answer(matched(5));
    };
    assert_eq!(index(tokio::join!(pipeline.next(), answering).0), 5);

    let (input, mut pipeline) = self::pipeline(&follower, NEVER);
    input.send(append(5, 0)).unwrap();
    drop(input);
    stir(&mut pipeline).await;
    assert_eq!(follower.has(), [0]);
}

#[tokio::test]
async fn consecutive_entries_carry_the_first_commit_index_and_the_final_append_the_latest() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, NEVER);
    for prev in [5, 6, 7] {
        input.send(append(prev, 1)).unwrap();
    }
    input.send(append(8, 0)).unwrap();
    drop(input);
    stir(&mut pipeline).await;
    assert_eq!(follower.has(), [1, 1, 1, 0]);
    assert_eq!(follower.commits(), [Some(5), Some(5), Some(5), Some(8)]);
}

#[tokio::test]
async fn reply_is_forwarded_regardless_of_queued_appends() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, NEVER);
    input.send(append(5, 1)).unwrap();
    input.send(append(6, 0)).unwrap();
    stir(&mut pipeline).await;
    follower.answer(matched(6));
    assert_eq!(index(pipeline.next().await), 6);
    assert!(follower.has().is_empty());
}

#[tokio::test]
async fn error_is_forwarded() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, NEVER);
    input.send(append(5, 1)).unwrap();
    input.send(append(6, 0)).unwrap();
    stir(&mut pipeline).await;
    follower.0.lock().unwrap().clear();
    assert!(pipeline.next().await.unwrap().is_err());
}

/// Returns a pipeline whose follower has acknowledged the entries up to `last`.
async fn acknowledged(follower: &Follower, last: u64) -> (mpsc::UnboundedSender<Request>, Piped) {
    let (input, mut pipeline) = pipeline(follower, ROUND);
    input.send(append(0, 1)).unwrap();
    stir(&mut pipeline).await;
    follower.answer(matched(last));
    assert_eq!(index(pipeline.next().await), last);
    (input, pipeline)
}

#[tokio::test(start_paused = true)]
async fn only_small_entries_for_a_spare_follower_are_held() {
    for (last, entries, sent) in
        [(COMMITTED, 1, 0), (COMMITTED + 1, 1, 1), (COMMITTED, LARGE_BYTES as u64, 1)]
    {
        let follower = Follower::default();
        let (input, mut pipeline) = acknowledged(&follower, last).await;
        input.send(append(last, entries)).unwrap();
        stir(&mut pipeline).await;
        assert_eq!(follower.has().len(), sent, "{last} {entries}");
    }
}

#[tokio::test(start_paused = true)]
async fn held_entries_and_their_commit_are_sent_as_one_append_when_the_round_starts() {
    let follower = Follower::default();
    let (input, mut pipeline) = acknowledged(&follower, COMMITTED).await;
    for (prev, entries) in [(5, 1), (6, 2), (8, 0)] {
        tokio::time::advance(ROUND / 4).await;
        input.send(append(prev, entries)).unwrap();
        stir(&mut pipeline).await;
    }
    assert!(follower.has().is_empty());
    tokio::time::advance(ROUND / 3).await;
    stir(&mut pipeline).await;
    assert_eq!((follower.has(), follower.commits()), (vec![3], vec![Some(8)]));
}

#[tokio::test(start_paused = true)]
async fn appends_with_a_gap_are_not_merged() {
    let follower = Follower::default();
    let (input, mut pipeline) = acknowledged(&follower, COMMITTED).await;
    input.send(append(5, 1)).unwrap();
    input.send(append(9, 2)).unwrap();
    drop(input);
    stir(&mut pipeline).await;
    assert_eq!(follower.has(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_slow_disk_is_not_spare() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, NEVER);
    input.send(append(COMMITTED - 1, 1)).unwrap();
    stir(&mut pipeline).await;
    tokio::time::advance(Duration::from_millis(6)).await;
    let (.., reply) = follower.0.lock().unwrap().pop_front().unwrap();
    reply.send(matched(COMMITTED)).unwrap();
    assert_eq!(index(pipeline.next().await), COMMITTED);
    input.send(append(COMMITTED, 1)).unwrap();
    stir(&mut pipeline).await;
    assert_eq!(follower.has(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_read_of_the_input_completes_although_held_entries_fill_the_window() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, Duration::from_millis(25));
    pipeline.is_spare = true;
    input.send(append(COMMITTED, 100)).unwrap();
    stir(&mut pipeline).await;
    tokio::time::advance(Duration::from_millis(30)).await;
    stir(&mut pipeline).await;
    assert_eq!(follower.has(), [100]);
    pipeline.is_spare = false;
    input.send(append(COMMITTED + 100, 1)).unwrap();
    input.send(append(COMMITTED + 101, 1)).unwrap();
    stir(&mut pipeline).await;
    assert_eq!(follower.has(), [100, 1], "no further read begins");
}
