//! Clients for the three systems, set up as their users normally would.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use async_nats::jetstream::{self, kv};
use bytes::Bytes;
use rand::Rng;

#[derive(Debug, Clone, Copy)]
pub(crate) enum System {
    Odgm,
    Etcd,
    /// With `sync_interval: always`.
    NatsSynced,
    Nats,
}

/// The ports of the nodes, as assigned by `run.sh`.
const ODGM: [u16; 3] = [7447, 7457, 7467];
const ETCD: [u16; 3] = [12379, 12479, 12579];
const NATS: [u16; 3] = [14222, 14322, 14422];
const NATS_SYNCED: [u16; 3] = [15222, 15322, 15422];

impl System {
    pub(crate) const ALL: [System; 4] = [System::Odgm, System::Etcd, System::NatsSynced, System::Nats];

    /// Opens the n-th connection. Connections go to the nodes round-robin.
    pub(crate) async fn connect(self, n: usize) -> anyhow::Result<Client> {
        match self {
            System::Odgm => {
                let mut config = zenoh::Config::default();
                let endpoint = format!("[\"tcp/127.0.0.1:{}\"]", ODGM[n % ODGM.len()]);
                let settings = [
                    ("mode", "\"client\""),
                    ("connect/endpoints", endpoint.as_str()),
                    ("scouting/multicast/enabled", "false"),
                ];
                for (key, value) in settings {
                    config.insert_json5(key, value).map_err(anyhow::Error::from_boxed)?;
                }
                Ok(Client::Odgm(zenoh::open(config).await.map_err(anyhow::Error::from_boxed)?))
            }
            System::Etcd => {
                let endpoint = format!("http://127.0.0.1:{}", ETCD[n % ETCD.len()]);
                Ok(Client::Etcd(etcd_client::Client::connect([endpoint], None).await?.kv_client()))
            }
            System::NatsSynced => bucket(NATS_SYNCED[n % NATS_SYNCED.len()]).await,
            System::Nats => bucket(NATS[n % NATS.len()]).await,
        }
    }
}

async fn bucket(port: u16) -> anyhow::Result<Client> {
    let connected = async_nats::connect(format!("127.0.0.1:{port}")).await?;
    let config = kv::Config { bucket: "bench".into(), num_replicas: 3, ..kv::Config::default() };
    Ok(Client::Nats(Box::new(jetstream::new(connected).create_key_value(config).await?)))
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            System::Odgm => "odgm",
            System::Etcd => "etcd",
            System::NatsSynced => "NATS KV, synced",
            System::Nats => "NATS KV",
        })
    }
}

#[derive(Clone)]
pub(crate) enum Client {
    Odgm(zenoh::Session),
    Etcd(etcd_client::KvClient),
    Nats(Box<kv::Store>),
}

impl Client {
    /// Puts a value and waits for the acknowledgement.
    pub(crate) async fn put(&mut self, object: &str, value: Bytes) -> anyhow::Result<()> {
        match self {
            Client::Odgm(session) => {
                let rid: u128 = rand::rng().random();
                let selector = format!("odgm/@cmd/bench/0/{object}?op=put;rid={rid:032x}");
                ask(session, &selector, Some(value)).await
            }
            Client::Etcd(client) => Ok(client.put(object, value, None).await.map(drop)?),
            Client::Nats(store) => Ok(store.put(object, value).await.map(drop)?),
        }
    }

    /// Reads an existing object with the library's default consistency: linearizable for odgm and etcd, from
    /// any replica for NATS.
    pub(crate) async fn get(&mut self, object: &str) -> anyhow::Result<()> {
        match self {
            Client::Odgm(session) => ask(session, &format!("odgm/bench/0/{object}"), None).await,
            Client::Etcd(client) => {
                let found = client.get(object, None).await?;
                found.kvs().first().map(drop).context("object not found")
            }
            Client::Nats(store) => store.get(object).await?.map(drop).context("object not found"),
        }
    }
}

/// Sends a request, retrying after no reply or a retryable error as the protocol requires. Retries count
/// towards the request's latency.
async fn ask(session: &zenoh::Session, selector: &str, value: Option<Bytes>) -> anyhow::Result<()> {
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(10) {
        let get = session.get(selector);
        let get = match &value {
            Some(value) => get.payload(value.to_vec()),
            None => get,
        };
        let replies = get.await.map_err(anyhow::Error::from_boxed)?;
        if let Ok(reply) = replies.recv_async().await {
            let Err(refused) = reply.result() else { return Ok(()) };
            let refused = refused.payload().try_to_string().unwrap_or_default();
            if !refused.contains(r#""retry":true"#) {
                bail!("refused: {refused}");
            }
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    bail!("no reply for {selector}")
}
