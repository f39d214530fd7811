//! Checks what the nodes say about their health against what the clients get.

use std::time::Instant;

use anyhow::ensure;

use crate::nemesis::{Nemesis, OUTAGE, RECOVERY};

impl Nemesis {
    /// Restarts a node, and kills another as soon as all say that they tolerate a failure.
    pub(crate) async fn trust_status(&mut self, node: usize) -> anyhow::Result<()> {
        self.grid.kill(node);
        self.pass(0..4_000).await;
        let began = Instant::now();
        while !self.grid.health().iter().all(|it| it["cluster"]["tolerated_failures"] == 1) {
            ensure!(began.elapsed() < RECOVERY, "no failure is tolerated: {}", self.grid.reasons());
            self.grid.heal();
            self.pass(10..50).await;
        }
        self.grid.kill((node + 1) % self.grid.count());
        // Earlier acknowledgements may still be on their way.
        self.pass(300..500).await;
        let all = Vec::from_iter(0..self.shared.workload.partitions);
        ensure!(self.await_served(Instant::now(), &all).await, "a tolerated failure has stopped a partition");
        Ok(())
    }

    /// Call this when a partition has been unserved for [`OUTAGE`].
    pub(crate) fn check_unhealthy(&self) {
        if let Some(node) = self.grid.health().iter().position(|it| it["overall"] == "healthy") {
            self.shared
                .record
                .violated(format!("odgm-{node} says healthy, but a partition has not served for {OUTAGE:?}"));
        }
    }
}
