//! Changes the list of robots: removes a retired robot or one of its syncs, and adopts those of another site.

use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::transaction::Refused;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::state::{Operation, Step};
use serde_json::{Value, json};

use super::configured_collections::missing_collection;
use super::handles::AdminCall;
use super::idempotent_request::{self, Changed, IdempotentRequest};
use crate::fleet::Adoption;
use crate::reports::fleet::{Robot, SHORT_ID};

/// `subset` is `collection[/prefix]`, or empty for all syncs of the robot.
pub(super) async fn remove(call: AdminCall<'_>, robot: &str, subset: &str) -> Result<Value, Refusal> {
    let fleet = &call.admin.fleet;
    let idempotent = IdempotentRequest::of(call)?;
    let _turn = fleet.writing.lock().await;
    let selected = select(fleet.robots()?, robot, subset);
    let keys = match &selected {
        Ok(robot) => fleet.keys_of(robot)?,
        Err(_) => Vec::new(),
    };
    let changed = idempotent_request::change(call.system, idempotent.as_ref(), |_| {
        let robot = selected.clone()?;
        let then = keys.iter().map(|key| Step::Delete { key: key.clone() }).collect();
        let reply = json!({"removed": robot.name, "id": robot.id, "syncs": robot.syncs.len()});
        Ok((Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() }, reply))
    });
    let (Changed::Now(reply) | Changed::Before(reply)) = changed.await?;
    // The first attempt may have timed out after its write. A node that is no longer the leader has nothing to forget.
    if selected.is_ok_and(|robot| reply["id"] == robot.id) {
        let _ = fleet.forget(&keys);
    }
    Ok(reply)
}

/// Lists the robots of the backup or the source from which a collection is being filled.
pub(super) async fn adopt(
    AdminCall { admin, system, request }: AdminCall<'_>,
    name: &str,
) -> Result<Value, Refusal> {
    let adoption = Adoption::parse(name, request.payload())?;
    let map = ClusterMap::read(&system.raft.view())?;
    let found = map.collections.iter().find(|(known, _)| known.as_str() == name);
    let (_, found) = found.ok_or_else(|| missing_collection(&map, &admin.member.config.collections, name))?;
    if found.record.role() != CollectionRole::Standby && !found.record.is_restoring() {
        return Err(Refusal::new(
            Code::Conflict,
            format!("collection {name} is neither a standby nor being restored"),
        ));
    }
    admin.fleet.adopt(system, name, adoption).await.map(|()| json!({}))
}

/// Returns the robot with only the selected syncs. A whole id takes precedence, because robots choose their names.
fn select(mut robots: Vec<Robot>, given: &str, subset: &str) -> Result<Robot, Refused> {
    let is_id = robots.iter().any(|robot| robot.id == given);
    robots.retain(|it| (!is_id && it.name == given) || (given.len() >= SHORT_ID && it.id.starts_with(given)));
    if robots.len() > 1 {
        let ids = Vec::from_iter(robots.iter().map(|robot| robot.id.as_str())).join(", ");
        return Err(Refused::Invalid(format!("{given:?} is ambiguous; use one of these ids: {ids}")));
    }
    let mut robot = robots.pop().ok_or_else(|| Refused::NotFound(format!("robot {given:?}")))?;
    robot.syncs.retain(|sync| subset.is_empty() || sync.subset() == subset);
    if robot.syncs.is_empty() {
        return Err(Refused::NotFound(format!("sync or mirror {subset:?} of robot {given:?}")));
    }
    Ok(robot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_an_id_must_select_one_robot() {
        let syncs = json!([{"collection": "twins", "objects": "r7:"}, {"collection": "logs", "objects": ""}]);
        let robots =
            [("aaaaaaaa11", "twin"), ("bbbbbbbb22", "twin"), ("cccccccc33", "aaaaaaaa11"), ("d", "r7")].map(
                |(id, name)| {
                    serde_json::from_value::<Robot>(json!({"id": id, "name": name, "syncs": syncs})).unwrap()
                },
            );
        for (given, subset, expected) in [
            ("r7", "", "2 of d"),
            ("r7", "twins/r7:", "1 of d"),
            ("r7", "logs", "1 of d"),
            ("r7", "twins", "not found"),
            ("twin", "", "ids: aaaaaaaa11, bbbbbbbb22"),
            ("bbbbbbbb", "", "2 of bbbbbbbb22"),
            ("b", "", "not found"),
            ("aaaaaaaa11", "", "2 of aaaaaaaa11"),
        ] {
            let found = match select(robots.to_vec(), given, subset) {
                Ok(robot) => format!("{} of {}", robot.syncs.len(), robot.id),
                Err(refused) => refused.to_string(),
            };
            assert!(found.ends_with(expected), "{given} {subset}: {found}");
        }
    }
}
