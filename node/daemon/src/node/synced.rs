//! `ROOT/@sync/{collection}[/{prefix}]`: tells programs whether they are synced, and receives the notices of the syncs.

use std::sync::Arc;
use std::time::Duration;

use odgm_node_mirror::board::{INTERVAL, NOTICE, Notice, Objects};
use odgm_node_mirror::status::State;
use odgm_shard_protocol::object::{CollectionName, ObjectId};
use odgm_shard_protocol::protocol::parameters::{self, MAX_TIMEOUT};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::Query;
use odgm_transport::uptime;
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use uuid::Uuid;

use crate::clients::request;
use crate::context::NodeContext;

/// Maximum number of queued queries, and maximum size of a notice.
const QUEUE: usize = 1024;
const NOTICE_BYTES: usize = 32 << 10;
/// How long a question without `wait` waits for a sync that is connected.
const DEFAULT_WAIT: Duration = Duration::from_secs(5);
/// Interval at which the deltas of abandoned transfers are dropped.
const SWEEP: Duration = Duration::from_secs(60);

/// Never returns.
pub(super) async fn serve(context: Arc<NodeContext>) {
    let head = format!("{}/@sync/", context.member.config.cluster.root);
    let (sender, mut queries) = mpsc::channel::<Query>(QUEUE);
    let _declared = ["", NOTICE].map(|suffix| {
        request::declare(
            &*context.clients,
            format!("{head}**{suffix}"),
            true,
            request::queueing(sender.clone()),
        )
        .inspect_err(|error| tracing::error!(error, "failed to serve @sync"))
    });
    let posted = Arc::new(Notify::new());
    let mut answers = JoinSet::new();
    let mut sweeps = tokio::time::interval(SWEEP);
    loop {
        tokio::select! {
            Some(query) = queries.recv() => {
                let path = query.key.as_str().strip_prefix(&head).unwrap_or_default().to_owned();
                if let Some(path) = path.strip_suffix(NOTICE) {
                    let receipt = post(&context, path, &query);
                    request::respond(query, receipt);
                    posted.notify_waiters();
                    continue;
                }
                let (context, posted) = (context.clone(), posted.clone());
                answers.spawn(async move {
                    let answer = answer(&context, &path, &query.parameters, &posted).await;
                    request::respond(query, answer);
                });
            }
            Some(_) = answers.join_next() => {}
            _ = sweeps.tick() => context.host.budget.expire_transfers(uptime::now()),
        }
    }
}

fn objects(path: &str) -> Result<Objects, Refusal> {
    let (collection, prefix) = path.split_once('/').unwrap_or((path, ""));
    if CollectionName::parse(collection).is_err() || (!prefix.is_empty() && ObjectId::parse(prefix).is_err())
    {
        return Err(Refusal::new(
            Code::InvalidKey,
            "expected @sync/COLLECTION or @sync/COLLECTION/PREFIX, without wildcards",
        ));
    }
    Ok(Objects(collection.to_owned(), prefix.to_owned()))
}

fn post(context: &NodeContext, path: &str, query: &Query) -> Result<Value, Refusal> {
    let payload = query.payload.as_deref().filter(|payload| payload.len() <= NOTICE_BYTES);
    let notice = payload.and_then(|payload| serde_json::from_slice::<Notice>(payload).ok());
    let notice = notice
        .ok_or_else(|| Refusal::new(Code::InvalidParameter, "the payload is not the notice of a sync"))?;
    let receipt = context.inventory.board.lock().unpoisoned().post(objects(path)?, notice, uptime::now());
    Ok(json!(receipt.ok_or_else(|| Refusal::new(Code::Busy, "too many syncs are running"))?))
}

fn waiting_time(parameters: &str) -> Result<Option<Duration>, Refusal> {
    let mut given = parameters::pairs(parameters)?;
    let wait =
        given.remove("wait").map(|text| parameters::duration(&text).filter(|wait| *wait <= MAX_TIMEOUT));
    if wait == Some(None) || !given.is_empty() {
        return Err(Refusal::new(
            Code::InvalidParameter,
            "@sync accepts only the parameter wait, from 1ms to 1h",
        ));
    }
    Ok(wait.flatten())
}

async fn answer(
    context: &NodeContext,
    path: &str,
    parameters: &str,
    posted: &Notify,
) -> Result<Value, Refusal> {
    let objects = objects(path)?;
    let wait = waiting_time(parameters)?;
    let board = || context.inventory.board.lock().unpoisoned();
    let question = Uuid::new_v4().as_u64_pair().1;
    if !board().ask(question, objects.clone()) {
        return Err(Refusal::new(Code::Busy, "too many programs are waiting for a sync"));
    }
    let config = &context.member.config;
    let syncs = config.sync.iter().map(|sync| Objects(sync.collection.clone(), sync.objects.clone()));
    let mirrors =
        config.mirror.iter().map(|mirror| Objects(mirror.collection.clone(), mirror.prefix().to_owned()));
    // They begin only when the node is ready.
    let configured = syncs.chain(mirrors).filter(|other| other.overlap(&objects)).count();
    let deadline = uptime::now() + wait.unwrap_or(DEFAULT_WAIT);
    let answer = loop {
        let next = posted.notified();
        let now = uptime::now();
        let running =
            Vec::from_iter(board().running(&objects, now).into_iter().map(|it| describe(it, question)));
        let is_unknown = running.is_empty() && configured == 0;
        let is_synced = running.len() >= configured.max(1) && running.iter().all(|it| it["synced"] == true);
        let is_stuck = is_unknown || running.iter().any(|it| it["state"] == State::Waiting.name());
        if is_synced || now >= deadline || (is_stuck && wait.is_none()) {
            break (!is_unknown).then(|| json!({"synced": is_synced, "syncs": running}));
        }
        let _ = tokio::time::timeout(INTERVAL.min(deadline - now), next).await;
    };
    board().close(question);
    answer.ok_or_else(|| {
        Refusal::new(
            Code::NotFound,
            format!("no sync of {path} is running, and no mirror of it is configured"),
        )
    })
}

fn describe((objects, notice): (&str, &Notice), question: u64) -> Value {
    json!({
        "kind": notice.kind, "objects": objects, "synced": notice.passed.contains(&question), "state": notice.state,
        "lag_ms": notice.lag_ms, "changes_behind": notice.changes_behind, "problem": notice.problem,
    })
}
