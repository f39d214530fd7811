//! Tells apart the robots that share a secret, because they were flashed from one disk image.
//!
//! Their directories have different lineages from their first starts on. Only a robot knows whether its directory had a
//! lineage earlier, so it is asked once after each start.

use std::collections::BTreeMap;

use odgm_shard_protocol::protocol::{Code, Refusal};

use super::record::{Record, hash, start_of};

/// The last lineage of each robot, by the id of its image and its own.
#[derive(Debug, Default)]
pub(super) struct Clones(BTreeMap<String, BTreeMap<String, String>>);

impl Clones {
    /// Gives a report the id of its robot.
    pub(super) fn identify(&self, record: &mut Record) -> Result<(), Refusal> {
        let (follows, lineage) = (record.report.follows.take(), &record.report.lineage);
        let Some(known) = self.0.get(&record.robot).filter(|_| !lineage.is_empty()) else { return Ok(()) };
        let started_as = |wanted: &str| known.iter().find(|(_, last)| start_of(last) == start_of(wanted));
        let id = match started_as(lineage).or_else(|| started_as(follows.as_ref()?)) {
            Some((id, _)) => id.clone(),
            None if follows.as_deref() == Some("") => {
                hash(&format!("{}/{}", record.robot, start_of(lineage)))
            }
            None => {
                // A directory remembers only its recent starts, and accepts any lineage from before them.
                let mut lineages = Vec::from_iter(known.values().cloned());
                lineages.sort_by_cached_key(|lineage| std::cmp::Reverse(sequence_of(lineage)));
                let message = "the robot has restarted or is a clone: name the lineage that it follows";
                return Err(Refusal::new(Code::Conflict, message).with("lineages", lineages));
            }
        };
        let image = std::mem::replace(&mut record.robot, id);
        record.image = (image != record.robot).then_some(image);
        Ok(())
    }

    /// Takes the records in the order of their arrival.
    pub(super) fn note(&mut self, record: &Record) {
        if !record.report.lineage.is_empty() {
            let robots = self.0.entry(record.image().to_owned()).or_default();
            robots.insert(record.robot.clone(), record.report.lineage.clone());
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
