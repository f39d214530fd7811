//! Tells apart the robots that share a secret, because they were flashed from one disk image.
//!
//! Their directories have different lineages from their first starts on. Only a robot knows whether its directory had a
//! lineage earlier, so it is asked once after each start. A clone could claim any lineage, so a robot that has reported
//! under a login belongs to that login.

use std::collections::BTreeMap;

use odgm_shard_protocol::protocol::fleet::HAS_LOGIN;
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::record::{Record, hash, start_of};

/// The robots, by the id of their image and their own.
#[derive(Debug, Default)]
pub(super) struct Clones(BTreeMap<String, BTreeMap<String, Known>>);

/// What a robot has reported last.
#[derive(Debug, Default)]
struct Known {
    lineage: String,
    login: String,
}

impl Clones {
    /// Gives a report the id of its robot.
    pub(super) fn identify(&self, record: &mut Record) -> Result<(), Refusal> {
        let (follows, lineage) = (record.report.follows.take(), &record.report.lineage);
        let Some(all) = self.0.get(&record.robot) else { return Ok(()) };
        let is_open = |known: &Known| known.login.is_empty() || known.login == record.login;
        let has_start =
            |known: &Known, wanted: &str| !wanted.is_empty() && start_of(&known.lineage) == start_of(wanted);
        let open = || all.iter().filter(|(_, known)| is_open(known) && !known.lineage.is_empty());
        let started_as = |wanted: &str| open().find(|(_, known)| has_start(known, wanted));
        let new_id = || hash(&format!("{}/{}{}", record.robot, start_of(lineage), record.login));
        let id = match started_as(lineage).or_else(|| started_as(follows.as_ref()?)) {
            Some((id, _)) => id.clone(),
            None if record.login.is_empty() && all.values().any(|known| has_start(known, lineage)) => {
                if follows.as_deref() != Some("") {
                    let refusal = Refusal::new(Code::Busy, "this robot reports under a login");
                    return Err(refusal.with(HAS_LOGIN, true));
                }
                new_id()
            }
            None if all.get(&record.robot).is_none_or(is_open)
                && (lineage.is_empty() || open().next().is_none()) =>
            {
                return Ok(());
            }
            None if lineage.is_empty() || follows.as_deref() == Some("") || open().next().is_none() => {
                new_id()
            }
            None => {
                // A directory remembers only its recent starts, and accepts any lineage from before them.
                let mut lineages = Vec::from_iter(open().map(|(_, known)| known.lineage.clone()));
                lineages.sort_by_cached_key(|lineage| std::cmp::Reverse(sequence_of(lineage)));
                let message = "the robot has restarted or is a clone: name the lineage that it follows";
                return Err(Refusal::new(Code::Conflict, message).with("lineages", lineages));
            }
        };
        if !all.get(&id).is_none_or(is_open) {
            return Err(Refusal::new(Code::Forbidden, "this robot reports under another login"));
        }
        let image = std::mem::replace(&mut record.robot, id);
        record.image = (image != record.robot).then_some(image);
        Ok(())
    }

    /// Takes the records in the order of their arrival.
    pub(super) fn note(&mut self, record: &Record) {
        let known =
            self.0.entry(record.image().to_owned()).or_default().entry(record.robot.clone()).or_default();
        for (kept, reported) in
            [(&mut known.lineage, &record.report.lineage), (&mut known.login, &record.login)]
        {
            if !reported.is_empty() {
                kept.clone_from(reported);
            }
        }
    }

    /// Forgets the robots that are no longer listed.
    pub(super) fn retain(&mut self, is_listed: impl Fn(&str) -> bool) {
        self.0.retain(|_, robots| {
            robots.retain(|id, _| is_listed(id));
            !robots.is_empty()
        });
    }
}

fn sequence_of(lineage: &str) -> Option<u64> {
    u64::from_str_radix(lineage.split('.').nth(1)?, 16).ok()
}
