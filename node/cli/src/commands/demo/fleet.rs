//! The simulated fleet of the demo. It uses the client as an application would, and goes on after any failure,
//! because its user may kill nodes and change or delete whatever it has written.

use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_client::{ClientError, Collection, GridClient, Result};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Congestion, Priority, Sample};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The time in which a robot moves by one cell.
pub(super) const STEP: Duration = Duration::from_millis(500);
/// The interval between new orders. One that no robot takes expires, so the queue stays short.
const ORDER_INTERVAL: Duration = Duration::from_secs(2);
const ORDER_TTL: Duration = Duration::from_secs(20);
/// How long a lock or a claim outlasts its robot.
const LEASE: Duration = Duration::from_secs(10);
/// The greatest coordinate of the floor.
pub(super) const EDGE: u8 = 9;
const DOCK: Place = Place { x: 0, y: 0 };
const LOW_BATTERY: u8 = 35;
const JSON: &str = "application/json";
/// The keys on which the robots publish their battery levels.
pub(super) const BATTERIES: &str = "fleet/*/battery";

/// Returns the `collections` of the nodes' configuration.
pub(super) fn collections() -> Value {
    json!([
        {"name": "default", "partitions": 1},
        {"name": "robots", "partitions": 3},
        {"name": "battery", "partitions": 1, "capture": [{"keys": BATTERIES, "series": "1h"}]},
        {"name": "locks", "partitions": 1},
        {"name": "orders", "partitions": 1},
    ])
}

/// A cell of the floor, and the value of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    x: u8,
    y: u8,
}

pub(super) struct Fleet {
    robots: Vec<Robot>,
    orders: Collection<'static>,
}

/// Creates the robots, and stores their first reports.
pub(super) async fn prepare(client: &GridClient) -> Result<Fleet> {
    let mut robots = Vec::new();
    for (number, battery) in [(1, 90), (2, 60), (3, 40)] {
        let place = Place { x: 3 * number, y: 0 };
        let robot = Robot { client: client.clone(), name: format!("robot{number}"), place, battery };
        robot.report("idle").await?;
        robots.push(robot);
    }
    Ok(Fleet { robots, orders: client.collection("orders")? })
}

impl Fleet {
    /// Never completes.
    pub(super) async fn work(self) {
        tokio::join!(join_all(self.robots.into_iter().map(Robot::work)), dispatch(&self.orders));
    }
}

async fn dispatch(orders: &Collection<'_>) {
    for number in 1..u64::MAX {
        let place = Place { x: rand::rng().random_range(0..=EDGE), y: rand::rng().random_range(0..=EDGE) };
        let order = orders.put(&format!("order{number}"), json!(place).to_string());
        if let Err(error) = order.encoding(JSON).ttl(ORDER_TTL).await {
            tracing::debug!(%error, "failed to add an order");
        }
        tokio::time::sleep(ORDER_INTERVAL).await;
    }
}

struct Robot {
    client: GridClient,
    name: String,
    place: Place,
    battery: u8,
}

impl Robot {
    async fn work(mut self) {
        loop {
            let done = if self.battery < LOW_BATTERY { self.charge().await } else { self.deliver().await };
            if let Err(error) = done {
                // The report fails too while the cluster has no majority.
                let _ = self.report(&format!("failed: {error}")).await;
                tokio::time::sleep(STEP).await;
            }
        }
    }

    async fn deliver(&mut self) -> Result<()> {
        let claim = self.client.collection("orders")?.claim(LEASE).worker(self.name.clone());
        let Some(order) = claim.max_attempts(3).wait(STEP).await? else { return self.report("idle").await };
        match serde_json::from_slice::<Place>(&order.found().value) {
            Ok(place) if place.x.max(place.y) <= EDGE => {
                self.drive(place, &format!("delivering {}", order.id())).await?;
                order.finish().await
            }
            _ => order.fail(&format!("an order is a JSON object with x and y from 0 to {EDGE}")).await,
        }
    }

    async fn charge(&mut self) -> Result<()> {
        self.drive(DOCK, "driving to the dock").await?;
        self.report("waiting for the dock").await?;
        let dock = self.client.collection("locks")?.lock("dock", LEASE).holder(self.name.clone()).await?;
        while self.battery < 100 && dock.is_held() {
            self.battery = (self.battery + 5).min(100);
            self.report("charging").await?;
            tokio::time::sleep(STEP).await;
        }
        dock.release().await
    }

    async fn drive(&mut self, goal: Place, status: &str) -> Result<()> {
        let towards = |from: u8, to: u8| to.clamp(from.saturating_sub(1), from + 1);
        while self.place != goal {
            self.place = Place { x: towards(self.place.x, goal.x), y: towards(self.place.y, goal.y) };
            self.battery = self.battery.saturating_sub(1);
            self.report(status).await?;
            tokio::time::sleep(STEP).await;
        }
        Ok(())
    }

    /// Stores the robot's state, and publishes its battery.
    async fn report(&self, status: &str) -> Result<()> {
        let Robot { client, name, place: Place { x, y }, battery } = self;
        let state = json!({"x": x, "y": y, "battery": battery, "status": status});
        client.collection("robots")?.put(name, state.to_string()).encoding(JSON).await?;
        publish_battery(client, name, (*battery).into())
    }
}

/// Publishes a battery level as a program would that knows nothing of odgm.
pub(super) fn publish_battery(client: &GridClient, robot: &str, level: u32) -> Result<()> {
    let key = KeyExpr::try_from(BATTERIES.replace('*', robot)).expect("a robot's name is a valid chunk");
    let payload = Some(level.to_string().into());
    let sample = Sample { key, payload, encoding: JSON.into(), attachment: None, timestamp: None };
    client.session().publish(sample, Priority::Data, Congestion::Drop).map_err(ClientError::Transport)
}
