//! Clients for the three systems, set up as their users normally would.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use async_nats::jetstream::{self, kv, stream};
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt, unfold};
use odgm::client::{Collection, GridClient};
use rand::Rng;

#[derive(Clone)]
pub(crate) enum Client {
    /// A stock zenoh session, and the number of partitions.
    Zenoh(zenoh::Session, u32),
    Odgm(Collection<'static>),
    Etcd(Box<etcd_client::Client>),
    /// The bucket, and its stream for reads from the leader.
    Nats(Box<(kv::Store, stream::Stream)>),
}

impl Client {
    /// Connects to all nodes. `kind` is `zenoh:PARTITIONS`, `odgm`, `etcd` or `nats`.
    pub(crate) async fn connect(kind: &str, endpoints: &[String]) -> anyhow::Result<Vec<Client>> {
        if kind == "odgm" {
            let grid = GridClient::connect(&endpoints.join(",")).await?;
            return Ok(vec![Client::Odgm(grid.collection("default")?)]);
        }
        let mut clients = Vec::new();
        for endpoint in endpoints {
            clients.push(match kind.split_once(':') {
                Some(("zenoh", partitions)) => Client::Zenoh(session(endpoint).await?, partitions.parse()?),
                None if kind == "etcd" => {
                    let client = etcd_client::Client::connect([format!("http://{endpoint}")], None).await?;
                    Client::Etcd(Box::new(client))
                }
                None if kind == "nats" => Client::Nats(Box::new(bucket(endpoint).await?)),
                _ => bail!("unknown client {kind}"),
            });
        }
        Ok(clients)
    }

    /// Puts a value and waits for the acknowledgement.
    pub(crate) async fn put(&mut self, object: &str, value: Bytes) -> anyhow::Result<()> {
        match self {
            Client::Zenoh(session, partitions) => {
                let (path, rid) = (path(object, *partitions), rand::rng().random::<u128>());
                ask(session, &format!("odgm/@cmd/{path}?op=put;rid={rid:032x}"), Some(value)).await
            }
            Client::Odgm(collection) => Ok(collection.put(object, value).await.map(drop)?),
            Client::Etcd(client) => Ok(client.put(object, value, None).await.map(drop)?),
            Client::Nats(nats) => Ok(nats.0.put(object, value).await.map(drop)?),
        }
    }

    /// Returns a stream with one item for each change of an object.
    pub(crate) async fn watch(&mut self, object: &str) -> anyhow::Result<BoxStream<'static, ()>> {
        Ok(match self {
            Client::Zenoh(session, partitions) => {
                let subscriber = session.declare_subscriber(format!("odgm/@ev/{}", path(object, *partitions)));
                let subscriber = subscriber.await.map_err(anyhow::Error::from_boxed)?;
                unfold(subscriber, |it| async { Some((it.recv_async().await.map(drop).ok()?, it)) }).boxed()
            }
            Client::Odgm(collection) => {
                let watch = collection.watch_from_now(object).await?;
                unfold(watch, |mut it| async { Some((it.next().await.ok()?.map(drop)?, it)) }).boxed()
            }
            Client::Etcd(client) => {
                let watch = client.watch(object, None).await?;
                unfold(watch, |mut it| async { Some((it.1.message().await.ok()?.map(drop)?, it)) }).boxed()
            }
            // The watch borrows its bucket.
            Client::Nats(nats) => Box::leak(nats.clone()).0.watch(object).await?.map(drop).boxed(),
        })
    }

    /// Reads an existing object from the leader.
    pub(crate) async fn get(&mut self, object: &str) -> anyhow::Result<()> {
        let found = match self {
            Client::Zenoh(session, partitions) => {
                return ask(session, &format!("odgm/{}", path(object, *partitions)), None).await;
            }
            Client::Odgm(collection) => collection.get(object).await?.is_some(),
            Client::Etcd(client) => !client.get(object, None).await?.kvs().is_empty(),
            // `Store::get` asks any replica, which may be stale.
            Client::Nats(nats) => {
                !nats.1.get_last_raw_message_by_subject(&format!("$KV.bench.{object}")).await?.payload.is_empty()
            }
        };
        found.then_some(()).context("object not found")
    }
}

fn path(object: &str, partitions: u32) -> String {
    format!("default/{}/{object}", crc32fast::hash(object.as_bytes()) % partitions)
}

async fn session(endpoint: &str) -> anyhow::Result<zenoh::Session> {
    let (mut config, endpoints) = (zenoh::Config::default(), format!("[\"tcp/{endpoint}\"]"));
    let settings =
        [("mode", "\"client\""), ("connect/endpoints", &endpoints), ("scouting/multicast/enabled", "false")];
    for (key, value) in settings {
        config.insert_json5(key, value).map_err(anyhow::Error::from_boxed)?;
    }
    zenoh::open(config).await.map_err(anyhow::Error::from_boxed)
}

async fn bucket(endpoint: &str) -> anyhow::Result<(kv::Store, stream::Stream)> {
    let config = kv::Config { bucket: "bench".into(), num_replicas: 3, ..kv::Config::default() };
    let context = jetstream::new(async_nats::connect(endpoint).await?);
    Ok((context.create_key_value(config).await?, context.get_stream("KV_bench").await?))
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
