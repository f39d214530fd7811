//! Other programs on the client port: clients that stop reading, and routers that come and go.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use odgm_transport::options::{Mode, SessionOptions};
use odgm_transport::session::Call;
use odgm_transport::tcp_proxy::TcpProxy;
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Session};
use rand::RngExt;

use crate::fault::Kind;
use crate::grid::BULK;
use crate::nemesis::{Nemesis, RECOVERY};

/// The clients that stop reading, and how often each requests a value of 1 MiB.
const READERS: (usize, usize) = (10, 40);
/// How long they stay afterwards, in milliseconds. At the end of zenoh's lease, they would leave by themselves.
const STALL: std::ops::Range<u64> = 2_000..3_000;
/// The longest time in which a partition may acknowledge nothing beside them.
const LONGEST_GAP: Duration = Duration::from_secs(7);
/// Keys of which some are the prefixes of others.
const KEYS: [&str; 5] = ["fleet/**", "fleet/**/battery", "fleet/*", "fleet/*/pose", "fleet/*/pose/x"];

impl Nemesis {
    pub(crate) async fn stall_readers(&mut self, node: usize) -> anyhow::Result<()> {
        self.await_recovery(Kind::SlowReaders).await;
        let endpoint = self.grid.endpoints().swap_remove(node);
        let (protocol, address) = endpoint.split_once('/').unwrap_or_default();
        let wire = TcpProxy::to(&format!("tcp/{address}"));
        let options =
            SessionOptions::client(vec![wire.endpoint().replace("tcp", protocol)]).login(&self.grid.login);
        self.grid.store_bulk(1 << 20).await?;
        let mut readers = Vec::new();
        for _ in 0..READERS.0 {
            let reader = ZenohSession::open(&options, "reader").await?;
            readers.push((reader.subscribe(&key("odgm/@ev/**"), Arc::new(drop))?, reader));
        }
        wire.back().block();
        let began = Instant::now();
        for (_, reader) in readers.iter().cycle().take(READERS.0 * READERS.1) {
            reader.call(Call::new(key(&format!("odgm/{BULK}/0/{BULK}")), RECOVERY))?;
            self.pass(10..20).await;
        }
        self.pass(STALL).await;
        let gaps = (0..self.shared.workload.partitions).map(|it| self.shared.record.longest_gap(it, began));
        let gap = gaps.max().unwrap_or_default();
        wire.back().close();
        tokio::task::spawn_blocking(move || drop(readers)).await?;
        ensure!(gap < LONGEST_GAP, "other clients were not served for {gap:?}");
        Ok(())
    }

    pub(crate) async fn churn_routers(&mut self) -> anyhow::Result<()> {
        let listen = vec!["tcp/127.0.0.1:0".to_owned()];
        let options = SessionOptions {
            mode: Mode::Router,
            listen,
            connect: self.grid.endpoints(),
            ..Default::default()
        };
        let (options, mut routers) = (options.login(&self.grid.login), Vec::new());
        for _ in 0..self.random.random_range(3..6) {
            routers.push((ZenohSession::open(&options, "router").await?, Vec::new()));
            for _ in 0..40 {
                let chosen = self.random.random_range(0..routers.len());
                let (router, declared) = &mut routers[chosen];
                let key = key(KEYS[self.random.random_range(0..KEYS.len())]);
                match self.random.random_range(0..4) {
                    0 => declared.push(router.serve(&key, false, Arc::new(drop))?),
                    1 => declared.push(router.subscribe(&key, Arc::new(drop))?),
                    _ => declared.retain(|_| self.random.random_ratio(3, 4)),
                }
                self.pass(0..50).await;
            }
            routers.retain(|_| self.random.random_ratio(2, 3));
        }
        Ok(())
    }
}

fn key(text: &str) -> KeyExpr<'static> {
    KeyExpr::try_from(text.to_owned()).expect("the keys of this file are valid")
}
