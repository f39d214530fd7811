//! The intake of a replica: two tasks that process client commands and messages from other replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::context::{MstContext, is_fatal};
use super::router::Message;
use super::table::Written;
use super::{answer, message};
use crate::planted::{Bug, planted};
use crate::replication::just_resumed;
use crate::replication::queue::{Pending, WriteOptions, stopped};
use crate::replication::rid_window::RidWindow;
use crate::runtime::Runtime;
use crate::state::topic_marks::is_topic;
use crate::state::{ChangeKind, Command, Operation, Upkeep};

/// Writes client commands until the queue is closed, `stop` is cancelled, or the data layer fails.
pub(super) async fn write<R: Runtime>(
    context: Arc<MstContext>,
    mut commands: mpsc::UnboundedReceiver<Pending>,
    stop: CancellationToken,
) {
    let mut batch = Vec::new();
    let mut window = RidWindow::<R::Instant>::new(context.options.writes.rid_window);
    let mut beats = context.router.liveness.beats();
    while !context.has_failed() {
        let taken = commands.recv_many(&mut batch, context.options.writes.batch_commands);
        if stop.run_until_cancelled(taken).await.unwrap_or(0) == 0 {
            break;
        }
        while context.is_resuming(R::uptime()) && !stop.is_cancelled() {
            stop.run_until_cancelled(beats.changed()).await;
        }
        batch.retain(|pending| !pending.waiter.is_gone());
        if batch.is_empty() {
            continue;
        }
        let mut taken = std::mem::take(&mut batch);
        let (wall, uptime) = R::clocks();
        let time = context.clock.read(wall, uptime);
        let window_ms = window.ms(R::Instant::now(), time);
        let writing = context.clone();
        let (waiters, written) = R::blocking(move || {
            let WriteOptions { durability, .. } = writing.options.writes;
            let mut table = writing.table.lock().unpoisoned();
            let now = writing.now::<R>(&mut table);
            // A hung disk may have held the table for a long time.
            taken.retain(|pending| !pending.waiter.is_gone());
            if writing.is_resuming(R::uptime()) || writing.is_stale(uptime) {
                let is_write = |it: &mut Pending| !matches!(it.command.operation, Operation::Upkeep(_));
                for Pending { waiter, .. } in taken.extract_if(.., is_write) {
                    waiter.answer(Err(just_resumed()));
                }
            }
            let (given, waiters): (Vec<_>, Vec<_>) =
                taken.into_iter().map(|pending| (pending.command, pending.waiter)).unzip();
            let marks_topics = given.iter().any(|command: &Command| {
                matches!(
                    command.operation,
                    Operation::Upkeep(Upkeep::MarkLatched(_) | Upkeep::AdoptTopics(_))
                )
            });
            let written = now.and_then(|now| {
                let Written { outcomes, changes, entries } =
                    table.write(given, now, window_ms, durability)?;
                let mut messages = match writing.is_placed() {
                    true => message::push(&mut table, entries, now),
                    false => message::push_as_inheritance(entries),
                };
                if marks_topics || changes.iter().any(|it| it.kind == ChangeKind::Delete && is_topic(&it.key))
                {
                    messages.extend(message::topics(&table));
                }
                (writing.sink)(changes);
                writing.update_digest(&table);
                drop(table);
                writing.send_to_others(&messages);
                Ok(outcomes)
            });
            (waiters, written)
        })
        .await;
        match written {
            Ok(outcomes) => {
                for (waiter, outcome) in waiters.into_iter().zip(outcomes) {
                    waiter.answer(Ok(outcome));
                }
            }
            Err(error) => {
                if is_fatal(&error) {
                    context.fail(&error);
                }
                for waiter in waiters {
                    waiter.answer(Err(error.clone()));
                }
            }
        }
    }
    commands.close();
    while let Ok(pending) = commands.try_recv() {
        pending.waiter.answer(Err(stopped()));
    }
}

/// Processes messages from other replicas until `stop` is cancelled.
pub(super) async fn listen<R: Runtime>(
    context: Arc<MstContext>,
    mut messages: mpsc::Receiver<Message>,
    stop: CancellationToken,
) {
    while let Some(Some(message)) = stop.run_until_cancelled(messages.recv()).await {
        let Message { sender, body, reply } = message;
        let (is_nudge, is_inheritance) = match message::decode(&body) {
            Ok(message::Request::Nudge) => (true, false),
            Ok(message::Request::Copied { is_full }) => {
                context.copies.lock().unpoisoned().add(sender, is_full);
                continue;
            }
            Ok(message::Request::Inherit { .. } | message::Request::InheritAll { .. }) => (false, true),
            _ => (false, false),
        };
        if is_nudge {
            context.pending_exchanges.lock().unpoisoned().insert(sender);
            if let Some(reply) = reply {
                reply.send(message::done());
            }
            continue;
        }
        let answering = context.clone();
        let answer = R::blocking(move || {
            let mut table = answering.table.lock().unpoisoned();
            let now = answering.now::<R>(&mut table)?;
            let placed = answering.others().iter().any(|record| record.replica == sender);
            let (answer, changes) = if placed {
                answering.last_contact.fetch_max(now, Ordering::Relaxed);
                answering.check_free_space(&mut table, sender, &body);
                answer::answer(&mut table, sender, &body, now)?
            } else {
                answer::answer_non_member(&mut table, sender, &body, now)?
            };
            // The sender gives its entries to one replica only, which must pass them on.
            if is_inheritance && !planted(Bug::KeepInheritance) {
                answering.has_sent.store(true, Ordering::SeqCst);
            }
            (answering.sink)(changes);
            answering.update_digest(&table);
            Ok(answer)
        })
        .await;
        match (answer, reply) {
            (Ok(answer), Some(reply)) => reply.send(answer),
            (Ok(_), None) => {}
            (Err(error), reply) => {
                if is_fatal(&error) {
                    context.fail(&error);
                }
                if let Some(reply) = reply {
                    reply.refuse(error.to_string());
                }
            }
        }
    }
}
