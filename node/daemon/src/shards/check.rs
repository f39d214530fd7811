//! `op=check`: an operator's consistency check of one shard.
//!
//! A check may take longer than a query may wait. A request with a request id is therefore answered
//! `{"result": "running"}` after half a second, and is repeated with the same id until it returns the report. A request
//! without an id waits for the report.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_protocol::protocol::{Code, Refusal};
use serde_json::{Value, json};
use tokio::sync::watch;
use uuid::Uuid;

use crate::consistency::compare::compare;
use crate::consistency::state::Consistency;
use crate::peers::check::Pace;
use crate::reports::consistency::Report;

/// How long a request with an id waits for the report.
const REPLY_WAIT: Duration = Duration::from_millis(500);
/// How long a report is kept for a repeat of its request.
const REPORT_KEPT: Duration = Duration::from_secs(30);
/// Maximum number of operator-requested checks that a node coordinates concurrently.
const MAX_RUNNING: usize = 16;
/// Maximum length of the request id, which is sent to every replica with the report.
const MAX_RID_BYTES: usize = 256;

/// Starts a check of a group, or resumes waiting for the check with this request id.
pub(crate) async fn check(
    checks: &Arc<Consistency>,
    group: GroupId,
    rid: Option<&str>,
) -> Result<Value, Refusal> {
    if rid.is_some_and(|rid| rid.len() > MAX_RID_BYTES) {
        return Err(Refusal::new(
            Code::InvalidParameter,
            format!("rid is longer than {MAX_RID_BYTES} bytes"),
        ));
    }
    if let Some(report) = rid.and_then(|rid| checks.report_of(group, rid)) {
        return Ok(json!(report));
    }
    let mut report = start(checks, group, rid.map_or_else(|| Uuid::new_v4().to_string(), str::to_owned))?;
    let finished = async { report.wait_for(Option::is_some).await.map(|report| json!(*report)) };
    let finished = match rid {
        Some(_) => tokio::time::timeout(REPLY_WAIT, finished)
            .await
            .unwrap_or_else(|_| Ok(json!({"result": "running"}))),
        None => finished.await,
    };
    finished.map_err(|_| Refusal::new(Code::Unavailable, "the replica stopped during the check"))
}

fn start(
    checks: &Arc<Consistency>,
    group: GroupId,
    rid: String,
) -> Result<watch::Receiver<Option<Report>>, Refusal> {
    let key = (group, rid);
    let mut requested = checks.requested();
    if let Some(report) = requested.get(&key) {
        return Ok(report.clone());
    }
    if requested.values().filter(|report| report.borrow().is_none()).count() >= MAX_RUNNING {
        return Err(Refusal::new(Code::Busy, "too many consistency checks are in progress"));
    }
    let (finished, report) = watch::channel(None);
    requested.insert(key.clone(), report.clone());
    let checks = checks.clone();
    tokio::spawn(async move {
        let checking = async {
            if let Some(report) = compare(&checks, group, Pace::Full, Some(key.1.clone())).await {
                finished.send_replace(Some(report));
                tokio::time::sleep(REPORT_KEPT).await;
            }
        };
        checks.member.stop.run_until_cancelled(checking).await;
        checks.requested().remove(&key);
    });
    Ok(report)
}
