//! `odgm fleet`: the robots that report to this cluster.

mod requests;
mod wait;

use odgm_node_daemon::health::fleet::{Robot, SyncStatus};
use odgm_shard_client::GridClient;

use super::arguments::{Common, Fleet};
use crate::output::{self, Failure, Format};

const HEADER: [&str; 13] = [
    "ROBOT",
    "ID",
    "KIND",
    "OBJECTS",
    "DIRECTION",
    "VERSION",
    "STATE",
    "CONTACT",
    "LAG",
    "CLOCK",
    "REFUSED",
    "CONFLICTS",
    "PROBLEM",
];

pub(super) async fn run(client: &GridClient, common: &Common, command: Option<Fleet>) -> Result<(), Failure> {
    match command {
        None | Some(Fleet::List) => list(client, common.output).await,
        Some(Fleet::Wait { key }) => Box::pin(wait::run(client, common, &key)).await,
        Some(Fleet::Remove { robot, only }) => remove(client, common.output, &robot, only.as_deref()).await,
    }
}

async fn list(client: &GridClient, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(output::line(requests::ask(client, "fleet", None).await?.to_string())?);
    }
    let robots = requests::robots(client).await?;
    let rows = robots.iter().flat_map(|robot| robot.syncs.iter().map(move |sync| row(robot, sync))).collect();
    Ok(output::table(&HEADER, rows, "no robots")?)
}

async fn remove(client: &GridClient, format: Format, robot: &str, only: Option<&str>) -> Result<(), Failure> {
    let (path, text) = match only {
        None => (format!("fleet/{robot}"), format!("removed {robot}")),
        Some(subset) => (format!("fleet/{robot}/{subset}"), format!("removed {subset} of {robot}")),
    };
    let reply = requests::ask(client, &path, Some("remove")).await?;
    Ok(output::line(format.select(text, &reply))?)
}

fn row(robot: &Robot, sync: &SyncStatus) -> Vec<String> {
    let sign = match sync.clock_error_ms {
        ..=-1000 => "-",
        1000.. => "+",
        _ => "",
    };
    let refused =
        (!sync.refused_keys.is_empty()).then(|| format!("refused: {}", sync.refused_keys.join(", ")));
    vec![
        robot.name.clone(),
        robot.short_id().to_owned(),
        sync.kind.clone(),
        sync.subset(),
        sync.direction.clone(),
        sync.version.clone(),
        sync.state.clone(),
        format!("{} ago", rounded(sync.last_contact_ms)),
        sync.lag_ms.map_or_else(|| "-".to_owned(), rounded),
        format!("{sign}{}", rounded(sync.clock_error_ms.unsigned_abs())),
        sync.refused.to_string(),
        sync.conflicts.to_string(),
        Vec::from_iter(sync.problem.iter().cloned().chain(refused)).join("; "),
    ]
}

/// Formats milliseconds in the largest unit of which they make at least two.
fn rounded(ms: u64) -> String {
    let units = [(86_400_000_u64, "d"), (3_600_000, "h"), (60_000, "m")];
    let (size, unit) = units.into_iter().find(|&(size, _)| ms >= 2 * size).unwrap_or((1000, "s"));
    format!("{}{unit}", ms / size)
}
