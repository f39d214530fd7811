//! Injects each kind of fault.

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::SliceRandom;

use crate::fault::Kind;
use crate::idle_clients::{CLIENTS, IdleClients};
use crate::nemesis::{Hit, Nemesis, RECOVERY};
use crate::packets;

/// How long a node stays frozen, in milliseconds.
const FREEZE: std::ops::Range<u64> = 1_000..15_000;
/// Duration of a network fault.
const WIRES: std::ops::Range<u64> = 2_000..12_000;
/// Bytes per second of a slow link: 10 to 100 Mbit/s. Slower links are not supported.
const SLOW: std::ops::Range<u64> = 1_250_000..12_500_000;
/// Size of a large value in bytes.
const LARGE: std::ops::Range<usize> = 1 << 20..7 << 20;
/// How long a killed node stays down.
const AWAY: std::ops::Range<u64> = 0..5_000;

impl Nemesis {
    /// Injects a fault and returns whose partitions were affected. The caller heals any remaining effects.
    pub(crate) async fn inflict(&mut self, kind: Kind, leader: usize) -> Hit {
        let (hit, mut result) = (self.choose(kind, leader), Ok(()));
        match kind {
            Kind::KillLeader | Kind::KillAny => {
                self.grid.kill(hit);
                self.pass(AWAY).await;
            }
            Kind::KillAll => {
                self.grid.kill_all();
                self.pass(0..1_000).await;
            }
            Kind::Freeze => {
                self.grid.freeze(hit);
                self.pass(FREEZE).await;
                self.grid.thaw(hit);
            }
            Kind::FreezeThenKill => {
                self.grid.freeze(hit);
                self.pass(FREEZE).await;
                self.grid.kill(hit);
                self.pass(0..1_000).await;
            }
            Kind::Isolate | Kind::IsolateOneWay | Kind::CutPair => self.cut_off(kind, hit).await,
            Kind::Delay => {
                for pair in self.grid.wires.pairs() {
                    let delay = Duration::from_millis(self.random.random_range(0..300));
                    self.grid.wires.way(pair).delay(delay);
                }
                self.pass(WIRES).await;
            }
            Kind::Loss => self.lose().await,
            Kind::SlowLink => {
                for pair in self.grid.wires.pairs() {
                    let rate = self.random.random_range(SLOW);
                    self.grid.wires.way(pair).limit(rate);
                }
                let end = Instant::now() + Duration::from_millis(self.random.random_range(WIRES));
                while Instant::now() < end {
                    self.grid.burden(self.random.random_range(LARGE)).await;
                }
            }
            Kind::Transfer => {
                let partition = self.random.random_range(0..self.shared.workload.partitions);
                if let Err(error) = self.grid.transfer(partition).await {
                    self.note(format!("failed to transfer the leadership of a partition: {error}"));
                }
                self.pass(100..1_000).await;
            }
            Kind::RollingRestart => self.restart_in_turn().await,
            Kind::PowerCut => self.cut_power(hit).await,
            Kind::FlippedBytes => self.flip_bytes(hit).await,
            Kind::FullDisk => self.fill_disk(hit).await,
            Kind::FillDisks => self.fill_disks_by_data().await,
            Kind::HangingDisk => self.hang_disk(hit).await,
            Kind::RestoredVolume => self.restore_volume(hit).await,
            Kind::Resize => self.resize().await,
            Kind::Repartition => self.repartition(leader).await,
            Kind::ClockBack => self.set_clock_back(hit).await,
            Kind::HeldAnswers => self.hold_answers(hit).await,
            Kind::Suspend => self.suspend(hit).await,
            Kind::MixedTiming => {
                let node = self.victim(leader);
                self.change_timing(node, leader).await;
            }
            Kind::DroppedPackets => {
                result = packets::drop_during(&self.grid.ports(hit), self.pass(WIRES)).await
            }
            Kind::SlowReaders => result = self.stall_readers(hit).await,
            Kind::TrustedStatus => result = self.trust_status(hit).await,
            Kind::Routers => result = self.churn_routers().await,
            Kind::IdleSessions => result = self.connect_idle_clients().await,
        }
        if let Err(error) = result {
            self.shared.record.violated(format!("{}: {error:#}", kind.name()));
        }
        if hit < self.grid.count() { Hit::Node(hit) } else { Hit::All }
    }

    /// Returns the node that a fault strikes, or `usize::MAX` for all.
    fn choose(&mut self, kind: Kind, leader: usize) -> usize {
        match kind {
            Kind::KillLeader | Kind::MixedTiming | Kind::TrustedStatus => leader,
            Kind::KillAll
            | Kind::Delay
            | Kind::Loss
            | Kind::SlowLink
            | Kind::Transfer
            | Kind::RollingRestart
            | Kind::FillDisks
            | Kind::Resize
            | Kind::Repartition
            | Kind::Routers
            | Kind::IdleSessions => usize::MAX,
            Kind::KillAny
            | Kind::Freeze
            | Kind::FreezeThenKill
            | Kind::Isolate
            | Kind::IsolateOneWay
            | Kind::CutPair
            | Kind::PowerCut
            | Kind::FlippedBytes
            | Kind::FullDisk
            | Kind::HangingDisk
            | Kind::HeldAnswers
            | Kind::Suspend
            | Kind::RestoredVolume
            | Kind::DroppedPackets
            | Kind::SlowReaders
            | Kind::ClockBack => self.victim(leader),
        }
    }

    async fn connect_idle_clients(&mut self) -> anyhow::Result<()> {
        let idle = IdleClients::connect(&self.grid.endpoints(), &self.grid.login).await;
        let count = idle.count();
        self.pass(WIRES).await;
        idle.leave().await;
        anyhow::ensure!(count == CLIENTS, "only {count} of {CLIENTS} idle clients were connected");
        Ok(())
    }

    async fn cut_off(&mut self, kind: Kind, node: usize) {
        let (outward, count) = (self.random.random_bool(0.5), self.grid.count());
        let other = (node + self.random.random_range(1..count)) % count;
        for (from, to) in self.grid.wires.pairs() {
            let cut = match kind {
                Kind::CutPair => (from, to) == (node, other) || (from, to) == (other, node),
                Kind::IsolateOneWay => (if outward { from } else { to }) == node,
                _ => from == node || to == node,
            };
            if cut {
                self.grid.wires.way((from, to)).block();
            }
        }
        self.pass(WIRES).await;
    }

    /// Simulates the effect of packet loss on TCP.
    async fn lose(&mut self) {
        for _ in 0..self.random.random_range(4..16) {
            let mut pairs = self.grid.wires.pairs();
            pairs.shuffle(&mut self.random);
            let breaks = self.random.random_bool(0.3);
            let count = self.random.random_range(1..=3);
            for pair in pairs.into_iter().take(count) {
                let way = self.grid.wires.way(pair);
                if breaks { way.break_connections() } else { way.block() }
            }
            self.pass(50..900).await;
            self.grid.wires.restore();
            self.pass(50..500).await;
        }
    }

    async fn resize(&mut self) {
        let all = self.grid.count();
        for replicas in [all - 1, all] {
            let start = Instant::now();
            while let Err(error) = self.grid.resize(replicas).await {
                if start.elapsed() > RECOVERY {
                    self.shared.record.violated(format!(
                        "failed to resize to {replicas} replicas within {RECOVERY:?}: {error}"
                    ));
                    return;
                }
                self.note(format!("failed to resize to {replicas} replicas: {error}"));
                self.pass(100..1_000).await;
            }
            // By then some replicas have been removed, and others are about to be.
            self.pass(0..3_000).await;
        }
    }

    async fn restart_in_turn(&mut self) {
        for node in 0..self.grid.count() {
            if let Some(end) = self.grid.terminate(node).await {
                let log = self.grid.log(node);
                self.shared.record.violated(format!("odgm-{node} exited with {end} on SIGTERM:\n{log}"));
            }
            self.grid.heal();
            // As documented on the operations page: continue once the previous node is ready and every shard
            // is served.
            self.await_recovery(Kind::RollingRestart).await;
        }
    }
}
