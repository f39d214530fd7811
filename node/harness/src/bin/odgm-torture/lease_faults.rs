//! Faults that a leader's lease must withstand: late replies, a machine whose clock stops, and nodes with
//! different timeouts.

use rand::seq::IndexedRandom;

use crate::nemesis::Nemesis;

/// `raft.heartbeat` and `raft.election`.
const TIMINGS: [(&str, &str); 3] =
    [("100ms", "400ms..600ms"), ("100ms", "800ms..1200ms"), ("300ms", "2s..3s")];

impl Nemesis {
    /// Holds back the replies to a node, and shortly afterwards also its own messages. The replies of each
    /// peer are delivered in turn, just before the peers elect new leaders.
    pub(crate) async fn hold_answers(&mut self, node: usize) {
        let others: Vec<usize> = (0..self.grid.count()).filter(|other| *other != node).collect();
        self.block_to(node);
        self.pass(20..150).await;
        self.block_from(node);
        self.pass(400..950).await;
        for other in others {
            self.grid.wires.way((other, node)).restore();
            self.pass(5..20).await;
            self.grid.wires.way((other, node)).block();
            self.pass(1..60).await;
        }
        self.pass(1_000..3_000).await;
    }

    /// Suspends the machine of a node. Its network comes back some time after it has resumed.
    pub(crate) async fn suspend(&mut self, node: usize) {
        self.block_to(node);
        self.pass(0..30).await;
        let suspended = self.grid.suspend(node);
        self.block_from(node);
        self.pass(1_000..8_000).await;
        self.grid.resume(node, suspended);
        self.pass(100..1_000).await;
    }

    /// Restarts a node with different timeouts, which it keeps, then cuts off the node that serves the most
    /// partitions.
    pub(crate) async fn change_timing(&mut self, node: usize, leader: usize) {
        let (heartbeat, election) = *TIMINGS.choose(&mut self.random).expect("TIMINGS is not empty");
        self.grid.kill(node);
        self.grid.set(node, &format!("raft.heartbeat={heartbeat}"));
        self.grid.set(node, &format!("raft.election={election}"));
        self.grid.restart(node);
        self.pass(0..8_000).await;
        self.block_to(leader);
        self.block_from(leader);
        self.pass(2_000..6_000).await;
    }

    fn block_to(&self, node: usize) {
        let wires = &self.grid.wires;
        wires.pairs().into_iter().filter(|(_, to)| *to == node).for_each(|pair| wires.way(pair).block());
    }

    fn block_from(&self, node: usize) {
        let wires = &self.grid.wires;
        wires.pairs().into_iter().filter(|(from, _)| *from == node).for_each(|pair| wires.way(pair).block());
    }
}
