//! Makes a target the standby of its source, with all that it needs besides the objects.

use std::collections::HashSet;

use odgm_shard_client::ClientError;
use odgm_shard_protocol::model::CollectionRole;
use serde_json::{Value, json};

use crate::creation::failed_to;
use crate::driver::Driver;
use crate::end::End;
use crate::problem::{Problem, Side};
use crate::status::Status;
use crate::{roster, topics};

pub(super) async fn demote(target: &mut End, status: &Status) -> Result<(), Problem> {
    let name = &target.name;
    let demoted = target.client.admin(&format!("collections/{name}"), Some("demote"), &[], None).await;
    demoted.map_err(|error| failed_to(Side::Target, &format!("make collection {name} a standby"), error))?;
    status.note(format!("collection {name} is now a standby in the target cluster"));
    target.identity.role = CollectionRole::Standby;
    Ok(())
}

/// Gives a standby the captures of its source, so that it captures the same once it is promoted. Captures other than
/// those that were `given` before are an operator's, and stay. Returns what has now been given.
pub(super) async fn copy_captures(
    source: &End,
    target: &mut End,
    given: Vec<Value>,
    status: &Status,
) -> Result<Vec<Value>, Problem> {
    let (wanted, present) = (&source.identity.capture, &target.identity.capture);
    if wanted == present {
        return Ok(wanted.clone());
    } else if !present.is_empty() && *present != given {
        return Ok(given);
    }
    let body = Some(json!({"capture": wanted}).to_string().into());
    match target.client.admin(&format!("collections/{}", target.name), Some("update"), &[], body).await {
        Ok(_) => target.identity.capture.clone_from(wanted),
        Err(error) if error.code().is_some() => status.note(format!(
            "the standby does not get the captures of its source ({error}); set them with `odgm collection update`"
        )),
        Err(error) => return Err(Side::Target.failed(error)),
    }
    Ok(target.identity.capture.clone())
}

/// Copies the robots and the marks of ROS topics while an attempt runs. No failure here affects the copy of the objects.
pub(super) async fn accompany(
    [source, target]: [&End; 2],
    driver: &Driver,
    attempt: impl Future<Output = Result<(), Problem>>,
) -> Result<(), Problem> {
    let mut failing = HashSet::new();
    let mut report = |what: &'static str, outcome: Result<(), ClientError>| match outcome {
        Ok(()) => drop(failing.remove(what)),
        Err(error) if failing.insert(what) => {
            driver.status.note(format!("the standby does not get {what}: {error}"))
        }
        Err(_) => {}
    };
    let mut tag = None;
    let mut marks = HashSet::new();
    let mut update = async || {
        report("the list of robots", Box::pin(roster::copy(source, target, &mut tag)).await);
        report("the marks of ROS topics", Box::pin(topics::copy(source, target, &mut marks)).await);
    };
    if driver.once {
        attempt.await?;
        driver.stop.run_until_cancelled(update()).await;
        return Ok(());
    }
    let repeat = async {
        loop {
            update().await;
            tokio::time::sleep(driver.interval).await;
        }
    };
    tokio::select! {
        biased;
        ended = attempt => ended,
        never = repeat => never,
    }
}
