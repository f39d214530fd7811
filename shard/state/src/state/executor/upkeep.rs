//! Runs the maintenance commands that a replica proposes.

use odgm_shard_protocol::model::{MarkedTopic, PastRule, TopicMark};
use odgm_storage::data::Keyspace;

use super::{Executor, Tried};
use crate::ntp::unix_ms;
use crate::state::counters::{KeptPast, Upgraded};
use crate::state::expiry::{ClockStep, STEPS_ROW};
use crate::state::layout::{self, RowFormat};
use crate::state::numbers::Numbers;
use crate::state::trail::Noted;
use crate::state::{Done, Due, Mode, Upkeep, history, job, outdated, topic_marks};

impl Executor<'_, '_> {
    pub(super) fn upkeep(&mut self, upkeep: Upkeep) -> Tried<Done> {
        match upkeep {
            // The history performs the sweep, and also does a small part of it with every command.
            Upkeep::Sweep => {}
            Upkeep::Published(revision) => {
                let published = revision.min(self.counters.revision);
                self.counters.history.published = published.max(self.counters.history.published);
            }
            Upkeep::Configure(settings) => {
                self.settings.configure(settings);
                self.store_settings();
            }
            Upkeep::CombineRows => self.counters.format = RowFormat::Combined,
            Upkeep::Limit(share) => {
                self.counters.limits.get_or_insert_default().share = share;
            }
            Upkeep::Upgrade { share, timed_tokens } => {
                self.counters.limits.get_or_insert_default().share = share;
                self.upgrade(timed_tokens);
            }
            Upkeep::ClockStep { from, to } => {
                let mut steps = self.horizon()?.steps;
                ClockStep { from, to }.append_to(&mut steps);
                self.overlay.set_index_row(STEPS_ROW, Some(layout::encode_record(&steps)));
            }
            Upkeep::BeginEra(era) => crate::state::era::begin(self.overlay, era, self.counters.commit_time)?,
            Upkeep::KeepPast(rule) => self.keep_past(rule),
            Upkeep::HoldPast(revision) => {
                if let Some(past) = &mut self.counters.history.past {
                    past.held = past.held.max(Some(revision));
                }
            }
            Upkeep::ShareChunks => {
                self.overlay.set_index_row(history::SHARES_CHUNKS, Some(Default::default()))
            }
            Upkeep::TrackClaims => self.overlay.set_index_row(job::TRACKED, Some(Default::default())),
            Upkeep::MarkOutdated(values) => {
                values.iter().try_for_each(|(key, time)| outdated::mark(self.overlay, key, *time))?;
            }
            Upkeep::MarkLatched(keys) => {
                let (mark, time) = (TopicMark::Latched, self.nothing_done(None).time);
                keys.into_iter()
                    .for_each(|key| topic_marks::set(self.overlay, &MarkedTopic { key, mark, time }));
            }
            Upkeep::MarkDeletes => {
                self.overlay.set_index_row(topic_marks::MARKS_DELETES, Some(Default::default()))
            }
            Upkeep::AdoptTopics(marks) => {
                marks.iter().try_for_each(|it| topic_marks::merge(self.overlay, it))?
            }
            Upkeep::RemoveEntries => self.continue_deletions()?,
            Upkeep::IndexStep => {
                if !self.settings.is_settled() {
                    self.settings.step(self.overlay)?;
                    self.store_settings();
                }
            }
            Upkeep::Gate(gate) => {
                if gate.supersedes(&self.counters.gate) {
                    if self.counters.gate.mode == Mode::Filling {
                        self.counters.history.forget_past_until(self.counters.log_time);
                    }
                    self.counters.gate = gate;
                }
            }
            Upkeep::Adopt(handoff) => return self.adopt(*handoff),
            Upkeep::Expire(_) | Upkeep::RemoveSamples(_) | Upkeep::KeepSamples(_)
                if self.counters.gate.mode != Mode::Open => {}
            Upkeep::RemoveSamples(keys) => {
                for key in keys {
                    self.delete(key)?;
                }
                // Copies would write each sample once more, and displace the changes that a mirror needs.
                self.overlay.trail.notes.iter_mut().for_each(|note| note.value = Noted::Lost);
            }
            Upkeep::KeepSamples(marks) => {
                for (key, mark) in marks {
                    if let Some(stored) = self.overlay.value(&key)?.cloned() {
                        self.overlay.rewritten_bytes += stored.value.size() as u64;
                        self.set(key, stored.value, mark)?;
                    }
                }
            }
            Upkeep::Expire(due) => {
                let now_ms = unix_ms(self.counters.log_time);
                for Due { key, expires_unix_ms } in due {
                    let is_due = (1..=now_ms).contains(&expires_unix_ms);
                    if is_due && self.deadline(&key)? == expires_unix_ms {
                        self.expire(key)?;
                    } else if is_due && key.entry.is_some() {
                        // The key may be an entry of a deleted object, whose deadline would otherwise stay at
                        // the front of the queue.
                        self.remove_if_deleted(&key)?;
                    }
                }
            }
        }
        Ok(Ok(self.nothing_done(None)))
    }

    pub(super) fn upgrade(&mut self, timed_tokens: bool) {
        if let Some(upgraded) = &mut self.counters.upgraded {
            upgraded.timed_tokens |= timed_tokens;
            return;
        }
        self.counters.upgraded = Some(Upgraded { timed_tokens, mirrored: None });
        self.counters.history.dropped_until = self.counters.commit_time;
        let has_rows = self.counters.revision > 0 && !self.settings.indexes.is_empty();
        self.settings.numbers = if has_rows { Numbers::Converting(None) } else { Numbers::Exact };
        self.store_settings();
    }

    fn keep_past(&mut self, rule: PastRule) {
        self.upgrade(false);
        let since = self.counters.commit_time;
        let history = &mut self.counters.history;
        let past = history.past.get_or_insert(KeptPast {
            rule: PastRule { lineage: 0, ..rule },
            since,
            needed: None,
            held: None,
        });
        if std::mem::replace(&mut past.rule, rule).lineage != rule.lineage {
            history.forget_past_until(since.max(self.counters.log_time));
        }
    }

    fn store_settings(&mut self) {
        let row = self.settings.encode();
        self.overlay.derived().put(Keyspace::Meta, layout::SETTINGS, row);
    }
}
