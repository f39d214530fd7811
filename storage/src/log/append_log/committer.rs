//! The committer: writes queued changes frame by frame and notifies the waiters.

use std::sync::{Arc, Mutex, MutexGuard};

use super::shared::LogShared;
use super::writer::{Step, Writer};
use crate::Error;
use crate::log::commit::{IDLE, Taken, refuse};
use crate::unpoisoned::Unpoisoned;

/// The committer of one log. Its writer lock is acquired before all other locks.
#[derive(Debug)]
pub(super) struct Committer {
    shared: Arc<LogShared>,
    writer: Mutex<Writer>,
}

/// The outcome of a step.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outcome {
    pub wrote: bool,
    pub stalled: bool,
    /// More changes are pending.
    pub more: bool,
    /// The log is closed, abandoned or poisoned.
    pub over: bool,
}

impl Committer {
    pub(super) fn new(shared: Arc<LogShared>, writer: Writer) -> Self {
        Committer { shared, writer: Mutex::new(writer) }
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unpoisoned()
    }

    /// Main loop of the committer thread.
    pub(super) fn run(&self) {
        let mut idle = false;
        loop {
            let step = self.step(idle);
            if step.over {
                return;
            }
            if step.stalled {
                self.shared.janitor_wanted();
                self.shared.segments.wait_ready(IDLE);
                continue;
            }
            idle = !step.more && self.shared.queue.rest(self.writer().unmarked);
        }
    }

    /// Drains the queue, writes one frame and invokes the callbacks.
    pub(super) fn step(&self, idle: bool) -> Outcome {
        let shared = &*self.shared;
        let mut writer = self.writer();
        let Taken { items, abandoned, closed } = shared.queue.take();
        writer.take(items);
        if let Some(error) = abandoned.then_some(Error::Closed).or_else(|| shared.queue.poison()) {
            return self.end(writer, &error);
        }
        match writer.step(shared, idle) {
            // Closing on a full disk fails instead of waiting for free space.
            Ok(Step { stalled: true, .. }) if closed && shared.segments.disk_is_full() => {
                let error = shared.queue.fail(Error::Full { path: writer.segment.path.clone() });
                self.end(writer, &error)
            }
            Ok(Step { wrote, stalled, fired }) => {
                let (more, over) = (writer.has_backlog(), writer.closed);
                drop(writer);
                for durable in fired {
                    durable(Ok(()));
                }
                Outcome { wrote, stalled, more, over }
            }
            Err(error) => {
                let error = shared.queue.fail(error);
                self.end(writer, &error)
            }
        }
    }

    fn end(&self, mut writer: MutexGuard<'_, Writer>, error: &Error) -> Outcome {
        let mut items = writer.abandon();
        drop(writer);
        items.extend(self.shared.queue.take().items);
        refuse(items, error);
        Outcome { wrote: false, stalled: false, more: false, over: true }
    }
}
