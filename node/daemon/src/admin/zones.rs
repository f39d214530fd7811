//! Moves replicas when the zones of the nodes allow a better spread.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_server::cluster::zones;
use odgm_transport::uptime;

use crate::admin::handles::Admin;
use crate::admin::replica_survey::ReplicaSurvey;

const INTERVAL: Duration = Duration::from_secs(5);

/// Checks the placement while this node serves the system shard. Never completes.
pub(crate) async fn follow(admin: Arc<Admin>) {
    let mut logged = String::new();
    loop {
        uptime::pause(INTERVAL).await;
        let system = admin.member.system().filter(|system| system.serves());
        let Some(system) = system.filter(|_| zones::can_spread(&admin.member.records())) else { continue };
        let survey = ReplicaSurvey::take(&admin).await;
        let spread = system.change_if(|map| {
            let operation =
                zones::spread(map, &survey.placement_limits())?.filter(|_| survey.moving(map).is_empty());
            let moves = operation.is_some();
            Ok((operation, moves))
        });
        match spread.await {
            Ok(true) => tracing::info!("moving replicas to spread them over the zones"),
            Err(error) if error.to_string() != logged => {
                tracing::warn!(%error, "cannot spread the replicas over the zones yet");
                logged = error.to_string();
            }
            _ => {}
        }
    }
}
