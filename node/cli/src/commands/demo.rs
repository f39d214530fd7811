//! `odgm demo`: three temporary nodes and a simulated fleet, until a signal arrives.

mod fleet;
mod node;

use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use odgm_shard_client::GridClient;

use self::node::DemoNode;
use super::scratch::{self, Ports};
use super::signals::Signals;
use crate::output::{self, Failure};

/// How long a node stays down after it has exited, so that its absence can be seen.
const DOWNTIME: Duration = Duration::from_secs(15);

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
    let start = |number| DemoNode::start(&program, directory, number, &ports, &fleet::collections());
    let mut nodes = [start(0)?, start(1)?, start(2)?];
    try_join_all(nodes.iter_mut().map(DemoNode::ready)).await?;

    let endpoints = ports.each_ref().map(|ports| ports.clients.endpoint()).join(",");
    let client = GridClient::connect(&endpoints).await?;
    let fleet = fleet::prepare(&client).await?;
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_found = std::env::split_paths(&search_path)
        .find_map(|directory| directory.join("odgm").canonicalize().ok())
        .is_some_and(|found| found == program);
    let folder = program.parent().filter(|_| !is_found);
    output::line(introduction(ports[0].http.address(), &endpoints, folder, nodes[2].pid()))?;

    tokio::select! {
        failed = try_join_all(nodes.iter_mut().map(keep_running)) => failed.map(drop),
        () = fleet.work() => Ok(()),
    }
}

/// Starts a node again whenever it has exited. Returns only after a failure.
async fn keep_running(node: &mut DemoNode) -> Result<(), Failure> {
    loop {
        let status = node.exited().await?;
        let name = node.name().to_owned();
        output::line(format!(
            "{name} has exited ({status}); see `odgm status`. It starts again in {} s.",
            DOWNTIME.as_secs()
        ))?;
        tokio::time::sleep(DOWNTIME).await;
        node.restart()?;
        output::line(format!("{name} runs again as process {}, and catches up.", node.pid()))?;
    }
}

/// `folder` has the program, if the shell would not find it.
fn introduction(console: &str, endpoints: &str, folder: Option<&Path>, victim: u32) -> String {
    let quoted = |folder: &Path| folder.display().to_string().replace('\'', r"'\''");
    let search_path =
        folder.map(|folder| format!("  export PATH='{}':\"$PATH\"\n", quoted(folder))).unwrap_or_default();
    format!(
        r#"
Three robots take orders from a queue, report their positions and batteries, and share one dock.
The console is at http://{console}/

In another terminal, connect to the demo:

{search_path}  export ODGM_CONNECT={endpoints}

Then try these commands:

  # Where are the robots, and what are they doing?
  odgm list robots --values
  # How has a battery changed?
  odgm history fleet/robot1/battery --since 1m --step 5s
  # Add an order. The next free robot takes it.
  odgm put orders/mine '{{"x": 9, "y": 9}}'
  # Wait for the dock, and keep the robots from it for five seconds.
  odgm lock locks/dock -- sleep 5
  # Kill a node. The other two go on, and nothing is lost.
  kill -9 {victim}; odgm list robots --values

Press Ctrl-C to stop the demo and delete its data."#
    )
}
