//! `odgm recover`: prints the plan for continuing from one stopped node, and carries it out.

mod plan;

use std::time::Instant;

use anyhow::Context;
use odgm_node_daemon::stopped::StoppedNode;
use serde_json::json;

use self::plan::Plan;
use super::arguments::{Common, Recover};
use super::progress::{self, Stream, Unit, counted};
use crate::output::{self, Failure, Format};

pub(super) async fn run(common: &Common, arguments: Recover) -> Result<(), Failure> {
    let format = common.output;
    let running = tokio::task::spawn_blocking(move || recover(&arguments, format));
    let done = running.await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| Failure::Refused(format!("{error:#}")))
}

fn recover(arguments: &Recover, format: Format) -> anyhow::Result<()> {
    let started = Instant::now();
    let node = StoppedNode::open(&arguments.data)?;
    node.check_recoverable()?;
    let plan = Plan::of(&node)?;
    if let Some(unknown) = arguments.accept_loss.iter().find(|name| !node.map.collections.contains_key(*name))
    {
        anyhow::bail!("--accept-loss: the node knows no collection {unknown}");
    }
    if format == Format::Text {
        output::read_or_not(plan.print().map_err(Failure::from))?;
    }
    let (mut fields, incomplete) = (plan.json(), plan.incomplete());
    let accept = match incomplete.is_empty() {
        true => String::new(),
        false => format!(" --accept-loss {}", incomplete.join(",")),
    };
    let contents = format!(
        "{} of {}",
        counted(plan.objects(), "object"),
        counted(node.map.collections.len() as u64, "collection")
    );
    fields["recovered"] = json!(arguments.yes);
    if !arguments.yes {
        print_text(format, &format!("Nothing was changed. To carry out this plan, add --yes{accept}\n"))?;
        return Ok(progress::summary(format, Stream::Stdout, started, &format!("found {contents}"), fields)?);
    }
    anyhow::ensure!(
        incomplete.iter().all(|name| arguments.accept_loss.iter().any(|accepted| accepted.as_str() == *name)),
        "nothing was changed, because partitions are missing or incomplete: recover another node, or add{accept}"
    );

    let kept = plan.kept();
    let bar = progress::bar("recovering partitions", Some(kept.len() as u64), Unit::Items);
    let cluster = node.recover(&kept, || bar.inc(1));
    drop(bar);
    let cluster = cluster.context("the recovery is unfinished; fix the cause and run the command again")?;
    fields["cluster"] = json!(cluster);
    print_text(format, &plan.next_steps())?;
    let text = format!("recovered {contents} as cluster {cluster}");
    Ok(progress::summary(format, Stream::Stdout, started, &text, fields)?)
}

fn print_text(format: Format, text: &str) -> Result<(), Failure> {
    match format {
        Format::Text => output::read_or_not(output::line(text).map_err(Failure::from)),
        Format::Json => Ok(()),
    }
}
