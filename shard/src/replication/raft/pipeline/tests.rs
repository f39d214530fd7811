//! The pipeline before a follower that answers when it is told to.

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
/// What the other followers have.
const COMMITTED: u64 = 5;

fn at(index: u64) -> LogId {
    LogId { leader_id: Term::new(1), index }
}

/// Entries behind `prev`, or none.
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

/// An append that was not answered: how many entries it has, the commit it tells of, and who waits.
type Unanswered = (usize, Option<u64>, Reply);

/// A follower that answers when it is told to.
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

    /// How many entries each append has that was not answered.
    fn has(&self) -> Vec<usize> {
        self.0.lock().unwrap().iter().map(|(entries, ..)| *entries).collect()
    }

    /// The commit that each of them tells of.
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

/// Runs it until it waits.
async fn stir(pipeline: &mut Piped) {
    let mut next = std::pin::pin!(pipeline.next());
    poll_fn(|context| {
        assert!(next.as_mut().poll(context).is_pending());
        Poll::Ready(())
    })
    .await;
}

#[tokio::test]
async fn an_append_without_entries_goes_with_the_next_entries() {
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
async fn an_append_without_entries_goes_alone_after_a_while_and_at_the_end() {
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
async fn entries_that_follow_each_other_tell_of_the_first_commit_and_the_last_append_of_the_last() {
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
async fn an_answer_is_handed_on_whatever_is_behind_it() {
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
async fn an_error_is_handed_on() {
    let follower = Follower::default();
    let (input, mut pipeline) = pipeline(&follower, NEVER);
    input.send(append(5, 1)).unwrap();
    input.send(append(6, 0)).unwrap();
    stir(&mut pipeline).await;
    follower.0.lock().unwrap().clear();
    assert!(pipeline.next().await.unwrap().is_err());
}

/// How long the next entry waits behind an append of so many entries, up to `last`, whose answer took `round_trip`.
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
async fn only_a_follower_that_the_commit_did_not_need_waits_for_its_next_entries() {
    let ms = Duration::from_millis;
    assert_eq!(pause_after(1, COMMITTED, ms(1)).await, ms(8));
    assert_eq!(pause_after(1, COMMITTED, ms(100)).await, LONGEST_DELAY);
    assert_eq!(pause_after(1, COMMITTED + 1, ms(1)).await, Duration::ZERO, "it was needed");
    assert_eq!(pause_after(LARGE_BYTES as u64, COMMITTED, ms(1)).await, Duration::ZERO, "it catches up");
}
