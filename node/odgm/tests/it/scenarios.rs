//! The scenarios that all clients pass. `shard/client/tests/README.md` describes them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm::{Claim, ClientOptions, Collection, GridClient, Lock, Login, Resumed};
use odgm_harness::{DEADLINE, Node};
use odgm_transport::options::SessionOptions;
use odgm_transport::tcp_proxy::TcpProxy;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

struct Run {
    proxy: Arc<TcpProxy>,
    grid: GridClient,
    things: Collection<'static>,
    locks: HashMap<String, Lock>,
    claims: HashMap<String, Claim>,
    watch: Option<Resumed<'static>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_passes_the_shared_scenarios() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../shard/client/tests/scenarios.json");
    let scenarios: Vec<Value> = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let node = Node::start();
    for (number, scenario) in scenarios.iter().enumerate() {
        crate::quota::describe(&node, "create", &format!("c{number}"), &scenario["collection"].to_string());
    }
    join_all(scenarios.iter().enumerate().map(async |(number, scenario)| {
        let (proxy, options) = (
            Arc::new(TcpProxy::to(node.endpoint())),
            ClientOptions { deadline: Duration::from_secs(5), ..ClientOptions::default() },
        );
        let grid = GridClient::open(&SessionOptions::client(vec![proxy.endpoint().to_owned()]), options)
            .await
            .unwrap();
        let things = grid.collection(&format!("c{number}")).unwrap();
        let mut run = Run { proxy, grid, things, locks: HashMap::new(), claims: HashMap::new(), watch: None };
        for step in scenario["steps"].as_array().unwrap() {
            let outcome = timeout(DEADLINE, Box::pin(run.step(step))).await.unwrap();
            let is_right = match &outcome {
                Ok(given) => {
                    step["fails"].is_null() && step.get("gives").is_none_or(|wanted| wanted == given)
                }
                Err(error) => error.code().is_some_and(|code| step["fails"] == code.name()),
            };
            assert!(is_right, "{}: {step}: {outcome:?}", scenario["name"]);
        }
    }))
    .await;
}

impl Run {
    async fn step(&mut self, step: &Value) -> odgm::Result<Value> {
        let text = |name: &str| step[name].as_str().unwrap_or_default();
        let time = |name: &str, default| Duration::from_millis(step[name].as_u64().unwrap_or(default));
        let (things, id, key, ttl, wait) =
            (&self.things, text("id"), text("key"), time("ttl", 600_000), time("wait", 0));
        match text("do") {
            "put" => drop(things.put(key, text("value").to_owned()).await?),
            "get" => {
                return Ok(things
                    .get(key)
                    .await?
                    .map(|found| String::from_utf8_lossy(&found.value).into_owned())
                    .into());
            }
            "increment" => return Ok(serde_json::from_slice(&things.increment(key, 1).await?.value).unwrap()),
            "lock" => drop(self.locks.insert(id.into(), things.lock(key, ttl).wait(wait).await?)),
            "cancel_lock" => assert!(timeout(time("ms", 0), things.lock(key, ttl)).await.is_err()),
            "claim" => {
                let pending = things.claim(ttl).wait(wait).retry_delay(time("retry_delay", 1000));
                let pending =
                    step["max_attempts"].as_u64().into_iter().fold(pending, |it, most| it.max_attempts(most));
                let claim = if step["renew"] == false { pending.without_renewal() } else { pending }.await?;
                let given = claim.as_ref().map(|claim| json!([claim.id().as_str(), claim.attempt()]));
                self.claims.extend(claim.map(|claim| (id.into(), claim)));
                return Ok(given.into());
            }
            "finish" => self.claims.remove(id).unwrap().finish().await?,
            "finish_eventually" => self.claims.remove(id).unwrap().finish_eventually().await,
            "held" => return Ok(self.claims[id].is_held().into()),
            "fail" => self.claims.remove(id).unwrap().fail("no pallets").await?,
            "release" if self.locks.contains_key(id) => self.locks.remove(id).unwrap().release().await?,
            "release" => self.claims.remove(id).unwrap().release().await?,
            "failed" => {
                return Ok(things
                    .failed()
                    .await?
                    .iter()
                    .map(|(id, it)| json!([id.as_str(), it.attempts, it.reason]))
                    .collect());
            }
            "put_back" => things.put_back(key).await?,
            "watch" => self.watch = Some(things.watch_with_values("**").await?),
            "next" => {
                let (_, event) = self.watch.as_mut().unwrap().next().await?.unwrap();
                return Ok(json!([event.key.to_string(), String::from_utf8_lossy(&event.found.value)]));
            }
            "touch" => drop(things.touch(key, Some(ttl)).await?),
            "is_own" => {
                let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
                let own = format!("{}:{}", host.trim(), std::process::id());
                return Ok(things.get(key).await?.is_some_and(|found| found.value == own).into());
            }
            "locks" => {
                for name in (0..step["count"].as_u64().unwrap()).map(|number| format!("{key}{number}")) {
                    self.locks.insert(name.clone(), things.lock(&name, ttl).await?);
                }
            }
            "cancel" => drop(self.claims.remove(id).unwrap()),
            "shut_down" => self.grid.close().await?,
            "connect" => {
                self.grid =
                    GridClient::connect_within(self.proxy.endpoint(), &Login::default(), wait).await?;
                self.things = self.grid.collection(things.name().as_str())?;
            }
            fault @ ("cut" | "lose_replies") => {
                let (proxy, lasts) = (self.proxy.clone(), time("ms", 0));
                if fault == "cut" {
                    proxy.back().close()
                } else {
                    proxy.back().block()
                }
                tokio::spawn(async move {
                    sleep(lasts).await;
                    proxy.back().break_connections();
                    proxy.back().restore();
                });
            }
            other => panic!("unknown step {other}"),
        }
        Ok(Value::Null)
    }
}
