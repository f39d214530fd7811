//! `odgm cluster losses`.

use odgm_shard_client::GridClient;
use odgm_shard_server::replication::salvage::LostRange;
use serde::Deserialize;

use crate::output::{self, Failure, Format};

#[derive(Deserialize)]
struct Reply {
    losses: Vec<Loss>,
    unanswered: Vec<String>,
}

#[derive(Deserialize)]
struct Loss {
    node: String,
    shard: String,
    ranges: Vec<LostRange>,
    has_other_replicas: bool,
}

pub(super) async fn run(client: &GridClient, format: Format, dismiss: bool) -> Result<(), Failure> {
    let shown = client.admin("cluster", Some(if dismiss { "dismiss" } else { "losses" }), &[], None).await?;
    let Reply { losses, unanswered } =
        Reply::deserialize(&shown).map_err(|error| Failure::Refused(format!("unexpected reply: {error}")))?;
    if format == Format::Json {
        output::line(shown.to_string())?;
    } else {
        let rows = losses.iter().flat_map(|loss| {
            let unless = if loss.has_other_replicas { ", unless another replica had them" } else { "" };
            loss.ranges
                .iter()
                .map(move |range| vec![loss.node.clone(), loss.shard.clone(), format!("{range}{unless}")])
        });
        output::table(
            &["NODE", "SHARD", if dismiss { "DISMISSED LOSS" } else { "LOSS" }],
            rows.collect(),
            "no losses",
        )?;
    }
    match unanswered.is_empty() {
        true => Ok(()),
        false => Err(Failure::Refused(format!("no reply from {}", unanswered.join(", ")))),
    }
}
