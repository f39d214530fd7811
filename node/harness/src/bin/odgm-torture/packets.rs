//! Drops the packets of a node in the kernel. The kernel of a frozen node, like a stalled proxy, would acknowledge them.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, ensure};

/// Set in the process that runs in a network namespace of its own.
const IS_ISOLATED: &str = "TORTURE_HAS_OWN_NETWORK";
const DROP_TABLE: &str =
    "add table inet torture; add chain inet torture input { type filter hook input priority 0; }";

/// Executes this program again in a new network namespace, so that no rule affects the machine. Needs root and `nft`.
pub(crate) fn isolate() -> anyhow::Result<()> {
    if std::env::var_os(IS_ISOLATED).is_some() {
        return run(&["ip", "link", "set", "lo", "up"]);
    }
    run(&["unshare", "--net", "nft", DROP_TABLE])?;
    run(&["unshare", "--net", "ip", "link", "set", "lo", "up"])?;
    let mut again = Command::new("unshare");
    again.arg("--net").arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    Err(again.env(IS_ISOLATED, "1").exec().into())
}

/// Drops all packets to and from these ports until `time` completes. Call [`isolate`] first.
pub(crate) async fn drop_during(ports: &[u16], time: impl Future<Output = ()>) -> anyhow::Result<()> {
    let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(", ");
    let rules =
        ["sport", "dport"].map(|side| format!("; add rule inet torture input th {side} {{ {ports} }} drop"));
    run(&["nft", &format!("{DROP_TABLE}{}", rules.concat())])?;
    time.await;
    run(&["nft", "delete table inet torture"])
}

fn run(command: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(command[0]).args(&command[1..]).output().context(command[0].to_owned())?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
