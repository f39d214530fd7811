//! Posts the notices of one sync or mirror to the [boards](crate::board) of its cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odgm_shard_client::GridClient;
use odgm_shard_protocol::protocol::fleet::MAX_PROBLEM_CHARS;
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_transport::platform::host_name;
use odgm_transport::session::Call;
use uuid::Uuid;

use crate::board::{INTERVAL, NOTICE, Notice, Receipt};
use crate::problem::Side;
use crate::status::{Status, steady_ms};
use crate::subset::Subset;

/// The standing of a sync or a mirror on the boards.
#[derive(Debug)]
pub struct Presence {
    run: u64,
    target: String,
    is_active: AtomicBool,
    is_heard: AtomicBool,
    /// The open questions, with the time at which each became known. Held while a notice is in flight.
    questions: tokio::sync::Mutex<BTreeMap<u64, u64>>,
}

impl Default for Presence {
    fn default() -> Self {
        Presence {
            run: Uuid::new_v4().as_u64_pair().1,
            target: String::new(),
            is_active: AtomicBool::new(false),
            is_heard: AtomicBool::new(false),
            questions: tokio::sync::Mutex::default(),
        }
    }
}

impl Presence {
    /// Returns the presence of a mirror. See [`Notice::target`].
    pub fn of_mirror(target: String) -> Self {
        Presence { target, ..Presence::default() }
    }

    /// Returns whether a node has answered the last notice. Nodes before version 0.4 do not.
    pub(crate) fn is_heard(&self) -> bool {
        self.is_heard.load(Ordering::Relaxed)
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, Ordering::Relaxed);
    }

    /// Posts a notice that is valid for `ttl`. Returns the holder of another active sync of the objects.
    pub(crate) async fn post(
        &self,
        (local, side): (&GridClient, Side),
        subset: &Subset,
        status: &Status,
        ttl: Duration,
    ) -> Option<String> {
        let mut questions = self.questions.lock().await;
        let synced_ms = status.confirmed_ms();
        let summary = status.summary();
        let notice = Notice {
            run: self.run,
            holder: holder(),
            kind: side.command().to_owned(),
            target: self.target.clone(),
            ttl_ms: millis(ttl),
            is_active: self.is_active.load(Ordering::Relaxed),
            state: summary.state.name().to_owned(),
            lag_ms: summary.lag_ms,
            changes_behind: summary.changes_behind,
            problem: summary.problem.map(|text| text.chars().take(MAX_PROBLEM_CHARS).collect()),
            fault: status.fault().map(|text| text.chars().take(MAX_PROBLEM_CHARS).collect()),
            passed: questions
                .iter()
                .filter(|(_, known_ms)| Some(**known_ms) < synced_ms)
                .map(|(id, _)| *id)
                .collect(),
        };
        let payload = Some(serde_json::json!(notice).to_string().into());
        let call =
            Call { payload, all: true, ..Call::new(subset.key_under(local, "@sync", NOTICE)?, INTERVAL) };
        let mut replies = local.session().call(call).ok()?;
        let mut receipts = Vec::<Receipt>::new();
        while let Some(reply) = replies.next().await {
            receipts.extend(reply.ok().and_then(|sample| serde_json::from_slice(&sample.payload?).ok()));
        }
        self.is_heard.store(!receipts.is_empty(), Ordering::Relaxed);
        let now_ms = steady_ms();
        let open = receipts.iter().flat_map(|receipt| &receipt.questions);
        *questions = open.map(|id| (*id, questions.get(id).copied().unwrap_or(now_ms))).collect();
        if questions.values().any(|known_ms| {
            *known_ms == now_ms || (Some(*known_ms) >= synced_ms && notice.changes_behind == 0)
        }) {
            // Only a check that begins later than a question answers it.
            tokio::time::sleep(Duration::from_millis(2)).await;
            status.check_wanted.notify_one();
        }
        receipts.into_iter().find_map(|receipt| receipt.rival)
    }
}

/// Names this process to operators.
pub(crate) fn holder() -> String {
    format!("{}:{}", host_name(), std::process::id())
}
