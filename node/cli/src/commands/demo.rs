//! `odgm demo`: a site of three temporary nodes and a simulated fleet, until a signal arrives.

mod fleet;
mod node;
mod patrol;
mod radio;

use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use odgm_shard_client::GridClient;

use self::node::DemoNode;
use self::radio::Radio;
use super::arguments::contexts_file;
use super::scratch::{self, Ports};
use super::signals::Signals;
use crate::output::{self, Failure};

/// How long a node stays down after it has exited, so that its absence can be seen.
const DOWNTIME: Duration = Duration::from_secs(15);
/// How long the patrol robot is connected, and how long it is offline: until the console marks it as overdue.
const ONLINE: Duration = Duration::from_secs(20);
const OFFLINE: Duration = Duration::from_secs(45);

pub(super) async fn run() -> Result<(), Failure> {
    let mut signals = Signals::new().map_err(|error| Failure::Refused(format!("signals: {error}")))?;
    let directory = scratch::directory("odgm-demo-")?;
    tokio::select! {
        // The nodes are killed when this future is dropped, before their directory is deleted.
        failed = show(directory.path()) => failed?,
        _ = signals.next() => {}
    }
    directory.close().map_err(|error| Failure::Refused(format!("failed to delete the data: {error}")))?;
    output::read_or_not(
        output::line("\nThe demo has stopped, and its data is deleted.").map_err(Failure::from),
    )
}

/// Returns only after a failure.
async fn show(directory: &Path) -> Result<(), Failure> {
    output::line("Starting three nodes ...")?;
    let program = std::env::current_exe()
        .map_err(|error| Failure::Refused(format!("failed to find the program: {error}")))?;
    let ports = [Ports::reserve()?, Ports::reserve()?, Ports::reserve()?];
    let start = |number| DemoNode::of_site(&program, directory, number, &ports, &fleet::collections());
    let mut nodes = vec![start(0)?, start(1)?, start(2)?];
    try_join_all(nodes.iter_mut().map(DemoNode::ready)).await?;

    let no_port = |error| Failure::Refused(format!("failed to find a free port: {error}"));
    let (radio, on_board) = (Radio::to(&ports).await.map_err(no_port)?, Ports::reserve()?);
    let settings = patrol::settings(&radio.endpoint().map_err(no_port)?);
    let mut robot_node = DemoNode::start(&program, directory, patrol::NAME.to_owned(), &on_board, settings)?;
    robot_node.ready().await?;
    nodes.push(robot_node);
    let robot = GridClient::connect(on_board.clients.endpoint()).await?;

    let endpoints = ports.each_ref().map(|ports| ports.clients.endpoint()).join(",");
    let client = GridClient::connect(&endpoints).await?;
    let fleet = fleet::prepare(&client).await?;
    let (setup, victim) = (shell_setup(&program, &endpoints), nodes[2].pid());
    output::line(introduction(ports[0].http.address(), &setup, on_board.clients.endpoint(), victim))?;

    tokio::select! {
        failed = try_join_all(nodes.iter_mut().map(keep_running)) => failed.map(drop),
        failed = come_and_go(&radio) => failed,
        () = fleet.work() => Ok(()),
        () = patrol::work(robot) => Ok(()),
    }
}

/// Takes the patrol robot out of range and back. Returns only after a failure.
async fn come_and_go(radio: &Radio) -> Result<(), Failure> {
    let (name, seconds) = (patrol::NAME, OFFLINE.as_secs());
    loop {
        radio.carry(ONLINE).await;
        output::line(format!("{name} is offline for {seconds} s, and works on; see Fleet in the console."))?;
        radio.fail(OFFLINE).await;
        output::line(format!(
            "{name} is in range again. It syncs its state, and delivers its battery levels."
        ))?;
    }
}

/// Starts a node again whenever it has exited. Returns only after a failure.
async fn keep_running(node: &mut DemoNode) -> Result<(), Failure> {
    loop {
        let status = node.exited().await?;
        let name = node.name().to_owned();
        let command = if name == patrol::NAME { "fleet" } else { "status" };
        output::line(format!(
            "{name} has exited ({status}); see `odgm {command}`. It starts again in {} s.",
            DOWNTIME.as_secs()
        ))?;
        tokio::time::sleep(DOWNTIME).await;
        node.restart()?;
        output::line(format!("{name} runs again as process {}, and catches up.", node.pid()))?;
    }
}

/// Returns the lines after which `odgm` in a shell like this one is `program`, and connects to the demo.
fn shell_setup(program: &Path, endpoints: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let found =
        std::env::split_paths(&search_path).find_map(|folder| folder.join("odgm").canonicalize().ok());
    if let Some(folder) = program.parent().filter(|_| found.as_deref() != Some(program)) {
        lines.push(format!(
            r#"export PATH='{}':"$PATH""#,
            folder.display().to_string().replace('\'', r"'\''")
        ));
    }
    // The demo's nodes accept no login.
    let logins = ["ODGM_CONTEXT", "ODGM_USER", "ODGM_PASSWORD_FILE", "ODGM_CERT", "ODGM_KEY"];
    let set = Vec::from_iter(logins.into_iter().filter(|name| std::env::var_os(name).is_some()));
    if !set.is_empty() {
        lines.push(format!("unset {}", set.join(" ")));
    }
    if contexts_file().is_some_and(|file| file.exists()) {
        lines.push("export ODGM_CONTEXTS=/nonexistent".to_owned());
    }
    lines.push(format!("export ODGM_CONNECT={endpoints}"));
    lines
}

fn introduction(console: &str, setup: &[String], robot: &str, victim: u32) -> String {
    let setup = setup.join("\n  ");
    format!(
        r#"
Three robots take orders from a queue, report their positions and batteries, and share one dock.
robot4 patrols out of range. It has a node of its own, works on while it is offline, and syncs when it returns.
The console is at http://{console}/

In another terminal, connect to the demo:

  {setup}

Then try these commands:

  # Where are the robots, and what are they doing?
  odgm list robots --values
  # How has a battery changed?
  odgm history fleet/robot1/battery --since 1m --step 5s
  # Add an order. The next free robot takes it.
  odgm put orders/mine '{{"x": 9, "y": 9}}'
  # Wait for the dock, and keep the robots from it for five seconds.
  odgm lock locks/dock -- sleep 5
  # Send robot4 to another lane. If it is offline, this change and its own are merged when it returns.
  odgm merge robots/robot4 '{{"lane": 2}}'
  # Compare its own state with what the site knows of it.
  odgm --connect {robot} get robots/robot4; odgm fleet
  # Kill a node. The other two go on, and nothing is lost.
  kill -9 {victim}; odgm list robots --values

Press Ctrl-C to stop the demo and delete its data."#
    )
}
