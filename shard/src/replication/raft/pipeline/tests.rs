//! Tests of the pipeline against a follower that replies on demand.

use std::sync::{Arc, Mutex};

use futures_util::stream::BoxStream;
use openraft::errors::Unreachable;
use tokio::sync::{mpsc, oneshot};

use super::super::types::{Entry, EntryPayload, LogId, Term, Vote};
use super::*;
use crate::runtime::TokioRuntime;

type Request = AppendEntriesRequest<Types<TokioRuntime>>;
type Reply = oneshot::Sender<Answer<TokioRuntime>>;

const NEVER: Duration = Duration::from_secs(3600);
const LONGEST_DELAY: Duration = Duration::from_millis(30);
/// The index that the other followers have reached.
const COMMITTED: u64 = 5;

fn at(index: u64) -> LogId {
    LogId { leader_id: Term::new(1), index }
}

/// Builds an append with `entries` entries after `prev`, possibly none.
fn append(prev: u64, entries: u64) -> Request {
    let entry = |index| Entry { log_id: at(index), payload: EntryPayload::Blank };
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(at(prev)),
        leader_commit: Some(at(prev)),
        entries: (prev + 1..=prev + entries).map(entry).collect(),
    }
}

fn matched(index: u64) -> Answer<TokioRuntime> {
    Ok(Ok(Some(at(index))))
}

fn index(answer: Option<Answer<TokioRuntime>>) -> u64 {
    answer.unwrap().unwrap().unwrap().unwrap().index
}

/// An unanswered append: its entry count, its commit index and its reply channel.
type Unanswered = (usize, Option<u64>, Reply);

/// A follower that replies on demand.
#[derive(Clone, Default)]
struct Follower(Arc<Mutex<VecDeque<Unanswered>>>);

impl Follower {
    fn take(&self, request: Request) -> Sent<TokioRuntime> {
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

    fn answer(&self, answer: Answer<TokioRuntime>) {
        let (.., reply) = self.0.lock().unwrap().pop_front().unwrap();
        assert!(reply.send(answer).is_ok());
    }
}

type Piped =
    Pipeline<TokioRuntime, BoxStream<'static, Request>, Box<dyn FnMut(Request) -> Sent<TokioRuntime> + Send>>;

fn pipeline(follower: &Follower, hold: Duration) -> (mpsc::UnboundedSender<Request>, Piped) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let input = futures_util::stream::unfold(receiver, |mut receiver| async move {
        mpsc::UnboundedReceiver::recv(&mut receiver).await.map(|request| (request, receiver))
    });
    let follower = follower.clone();
    let options =
        PipelineOptions { window_bytes: 100, hold, commit_interval: NEVER, longest_delay: LONGEST_DELAY };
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

/// Returns how long the next entry is delayed after an append of `entries` entries, acknowledged up to
/// `last`, whose reply took `round_trip`.
async fn pause_after(entries: u64, last: u64, round_trip: Duration) -> Duration {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, NEVER);
    input.send(append(0, entries)).unwrap();
    stir(&mut pipeline).await;
    tokio::time::advance(round_trip).await;
    follower.answer(matched(last));
    assert_eq!(index(pipeline.next().await), last);
    let answered = tokio::time::Instant::now();
    input.send(append(last, 1)).unwrap();
    stir(&mut pipeline).await;
    while follower.has().is_empty() && answered.elapsed() < 100 * LONGEST_DELAY {
        tokio::time::advance(Duration::from_millis(1)).await;
        stir(&mut pipeline).await;
    }
    answered.elapsed()
}

#[tokio::test(start_paused = true)]
async fn entries_are_delayed_only_for_a_follower_not_needed_for_the_commit() {
    let ms = Duration::from_millis;
    assert_eq!(pause_after(1, COMMITTED, ms(1)).await, ms(8));
    assert_eq!(pause_after(1, COMMITTED, ms(100)).await, LONGEST_DELAY);
    assert_eq!(pause_after(1, COMMITTED + 1, ms(1)).await, Duration::ZERO, "it was needed");
    assert_eq!(pause_after(LARGE_BYTES as u64, COMMITTED, ms(1)).await, Duration::ZERO, "it catches up");
}
