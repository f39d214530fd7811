//! The objects that the clients use. Clients work on a few objects for some seconds (a generation), then on
//! others. Each object thus has a short history that can be checked and discarded, however long the load
//! runs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{CollectionName, partition_of};

use crate::key;

/// How long a generation lasts.
const GENERATION_TIME: Duration = Duration::from_secs(4);
/// Number of objects per generation that receive puts and deletes.
pub(crate) const REGISTERS: u64 = 8;
/// Number of counter objects per generation.
pub(crate) const COUNTERS: u64 = 4;
/// Marks a client that is between two operations and thus in no generation.
const IDLE: u64 = u64::MAX;

/// The workload shared by all clients.
#[derive(Debug)]
pub struct Workload {
    /// The collection that holds the objects.
    pub collection: CollectionName,
    /// Number of partitions of the collection.
    pub partitions: u32,
    began: Instant,
    /// The generation that each client works on.
    busy: Vec<AtomicU64>,
}

impl Workload {
    pub(crate) fn new(collection: CollectionName, partitions: u32, clients: usize) -> Self {
        let busy = (0..clients).map(|_| AtomicU64::new(IDLE)).collect();
        Workload { collection, partitions, began: Instant::now(), busy }
    }

    /// Returns the nanoseconds since the start of the history.
    pub(crate) fn nanos(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Enters and returns the current generation, which stays open until [`Workload::leave`].
    pub(crate) fn enter(&self, client: usize) -> u64 {
        loop {
            let generation = self.present();
            self.busy[client].store(generation, Ordering::SeqCst);
            // Check again: the generation may have closed before the store above became visible.
            if generation == self.present() {
                return generation;
            }
        }
    }

    pub(crate) fn leave(&self, client: usize) {
        self.busy[client].store(IDLE, Ordering::SeqCst);
    }

    /// Returns the generation below which all are over: no client is working on them or ever will.
    pub(crate) fn over(&self) -> u64 {
        let busy = self.busy.iter().map(|generation| generation.load(Ordering::SeqCst)).min();
        self.present().min(busy.unwrap_or(IDLE))
    }

    /// Returns the current generation.
    pub(crate) fn present(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis() / GENERATION_TIME.as_millis()).unwrap_or(IDLE)
    }

    /// Returns the objects of a generation, which are spread over all partitions.
    pub(crate) fn objects(&self, generation: u64) -> impl Iterator<Item = String> + '_ {
        let registers = (0..REGISTERS).map(move |number| self.name('r', generation, number));
        registers.chain((0..COUNTERS).map(move |number| self.name('n', generation, number)))
    }

    pub(crate) fn register(&self, generation: u64, number: u64) -> String {
        self.name('r', generation, number)
    }

    pub(crate) fn counter(&self, generation: u64, number: u64) -> String {
        self.name('n', generation, number)
    }

    /// Returns a name in partition `number` modulo the partition count.
    fn name(&self, kind: char, generation: u64, number: u64) -> String {
        let wanted = number % u64::from(self.partitions);
        let mut names = (0..).map(|salt| format!("{kind}{generation}-{number}-{salt}"));
        names
            .find(|name| u64::from(self.partition(name)) == wanted)
            .expect("every partition receives some names")
    }

    pub(crate) fn partition(&self, name: &str) -> u32 {
        partition_of(&key(name).object, self.partitions).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_in_use_is_not_finished_and_its_objects_are_spread() {
        let mut workload = Workload::new(CollectionName::parse("default").unwrap(), 4, 2);
        let generation = workload.enter(0);
        workload.began -= GENERATION_TIME * 3;
        assert_eq!((workload.over(), workload.enter(1)), (generation, generation + 3));
        workload.leave(0);
        assert_eq!(workload.over(), generation + 3);
        let mut partitions: Vec<_> =
            workload.objects(generation).map(|name| workload.partition(&name)).collect();
        partitions.sort_unstable();
        assert_eq!(partitions, [0, 0, 0, 1, 1, 1, 2, 2, 2, 3, 3, 3]);
    }
}
