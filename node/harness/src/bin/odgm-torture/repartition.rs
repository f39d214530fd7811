//! The fault `repartition`: changes the number of partitions of all collections that the clients use.

use std::time::Instant;

use odgm_harness::load::COORDINATION_COLLECTIONS;
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::fault::Kind;
use crate::grid::PARTITIONS;
use crate::nemesis::{Nemesis, RECOVERY};

const COUNTS: [u32; 3] = [16, 2, PARTITIONS];
/// The faults that may strike during a repartition, if they are named too. They need no recovery between them.
const MEANWHILE: [Kind; 7] = [
    Kind::KillLeader,
    Kind::KillAny,
    Kind::KillAll,
    Kind::Freeze,
    Kind::Isolate,
    Kind::IsolateOneWay,
    Kind::CutPair,
];

impl Nemesis {
    pub(crate) async fn repartition(&mut self, leader: usize) {
        let round = (self.fired[&Kind::Repartition] - 1) as usize;
        let (other, first) = COORDINATION_COLLECTIONS[round % COORDINATION_COLLECTIONS.len()];
        let own = self.shared.workload.collection.to_string();
        let wanted = [
            (own.as_str(), COUNTS[round % COUNTS.len()]),
            (other, first + (round / COORDINATION_COLLECTIONS.len() + 1) as u32 % 3),
        ];
        let start = Instant::now();
        for (collection, partitions) in wanted {
            while !self.request_partitions(collection, partitions).await.0 && start.elapsed() < RECOVERY {
                self.pass(100..200).await;
            }
        }
        let meanwhile: Vec<Kind> = MEANWHILE.into_iter().filter(|kind| self.kinds.contains(kind)).collect();
        if let Some(kind) =
            meanwhile.choose(&mut self.random).copied().filter(|_| self.random.random_bool(0.8))
        {
            self.pass(0..1_500).await;
            self.note(format!("{} during a repartition", kind.name()));
            Box::pin(self.inflict(kind, leader)).await;
            self.grid.heal();
        }
        for (collection, partitions) in wanted {
            while !self.request_partitions(collection, partitions).await.1 {
                if start.elapsed() > RECOVERY {
                    return self
                        .shared
                        .record
                        .violated(format!("{collection} was not repartitioned within {RECOVERY:?}"));
                }
                self.pass(200..300).await;
            }
        }
    }

    /// Returns whether the request was accepted, and whether the repartition is complete.
    async fn request_partitions(&mut self, collection: &str, partitions: u32) -> (bool, bool) {
        let Some(client) = self.grid.client().await else { return (false, false) };
        let (path, to) = (format!("collections/{collection}"), partitions.to_string());
        match client.admin(&path, Some("repartition"), &[("to", &to)], None).await {
            Ok(described) => (true, described["repartition"].is_null()),
            Err(_) => (false, false),
        }
    }
}
