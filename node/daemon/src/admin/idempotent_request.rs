//! Administration requests with a request id (`rid`): a retry receives the original reply, whether success or
//! refusal. As with commands, an id can't be reused for a different request.

use odgm_shard_protocol::protocol::parameters::millis;
use odgm_shard_protocol::protocol::{Code, MAX_RID_BYTES, Refusal};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::answers::{self, Answered, FirstAnswer};
use odgm_shard_server::cluster::transaction::Refused;
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_shard_server::state::Operation;
use serde_json::Value;

use crate::admin::handles::AdminCall;
use crate::member::system::{ChangeError, SystemShard};

/// A request with a request id.
#[derive(Debug)]
pub(crate) struct IdempotentRequest {
    rid: String,
    command: String,
    now_ms: u64,
    window_ms: u64,
}

impl IdempotentRequest {
    /// Returns `None` for a request without a request id.
    ///
    /// # Errors
    /// Fails if the id is too short or too long.
    pub(crate) fn of(AdminCall { admin, request, .. }: AdminCall<'_>) -> Result<Option<Self>, Refusal> {
        let Some(rid) = request.parameter("rid").map(str::to_owned) else { return Ok(None) };
        if !(1..=MAX_RID_BYTES).contains(&rid.len()) {
            let message = format!("rid is {} bytes long, but must be 1 to {MAX_RID_BYTES}", rid.len());
            return Err(Refusal::new(Code::InvalidParameter, message));
        }
        let now_ms = unix_ms(CoreRuntime::wall_clock());
        let window_ms = millis(admin.member.config.limits.rid_window.duration());
        Ok(Some(IdempotentRequest { rid, command: request.fingerprint(), now_ms, window_ms }))
    }

    /// Returns the original reply if this request is a retry.
    pub(crate) fn first(&self, map: &ClusterMap) -> Option<Result<Value, Refusal>> {
        let first = map.answers.as_ref()?.record.first(&self.rid, self.now_ms, self.window_ms)?;
        if first.command != self.command {
            let message = "this rid was already used for a different request";
            return Some(Err(Refusal::new(Code::InvalidParameter, message)));
        }
        Some(match &first.answer {
            FirstAnswer::Done(value) => Ok(value.clone()),
            FirstAnswer::Refused { code, message } => {
                Err(Refusal::new(Code::parse(code).unwrap_or(Code::Internal), message.clone()))
            }
        })
    }

    fn answered(&self, answer: FirstAnswer) -> Answered {
        let (rid, command) = (self.rid.clone(), self.command.clone());
        Answered { rid, command, unix_ms: self.now_ms, answer }
    }
}

/// The outcome of a change, with the reply.
#[derive(Debug)]
pub(crate) enum Changed {
    /// The change was applied by this request.
    Now(Value),
    /// The request is a retry of a change that was already applied.
    Before(Value),
}

/// Changes the records, at most once per request id.
///
/// # Errors
/// Returns the refusal of `compute`, from this attempt or from the original one.
pub(crate) async fn change(
    system: &SystemShard,
    idempotent: Option<&IdempotentRequest>,
    compute: impl Fn(&ClusterMap) -> Result<(Operation, Value), Refused>,
) -> Result<Changed, Refusal> {
    let compute_once = |map: &ClusterMap| {
        let Some(idempotent) = idempotent else {
            let (operation, value) = compute(map)?;
            return Ok((Some(operation), Ok(Changed::Now(value))));
        };
        if let Some(first) = idempotent.first(map) {
            return Ok((None, first.map(Changed::Before)));
        }
        let (operation, result) = match compute(map) {
            Ok((operation, value)) => (operation, Ok(value)),
            Err(refused) if is_final(&refused) => {
                let nothing = Operation::Txn { checks: vec![], then: vec![], otherwise: vec![] };
                (nothing, Err(refusal(refused)))
            }
            Err(refused) => return Err(refused),
        };
        let answer = match &result {
            Ok(value) => FirstAnswer::Done(value.clone()),
            Err(Refusal { code, message, .. }) => {
                FirstAnswer::Refused { code: code.name().to_owned(), message: message.clone() }
            }
        };
        let answered = idempotent.answered(answer);
        let operation = answers::remember(map.answers.as_ref(), operation, answered, idempotent.window_ms);
        Ok((Some(operation), result.map(Changed::Now)))
    };
    system.change_if(compute_once).await?
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(refused) => refusal(refused),
            ChangeError::Shard(error) => error.into(),
        }
    }
}

/// Whether a refusal is stored as the reply to this request id. An inherently invalid request is validated
/// again on each attempt instead.
fn is_final(refused: &Refused) -> bool {
    matches!(refused, Refused::NoCollection(_) | Refused::NotFound(_) | Refused::Exists(_))
}

fn refusal(refused: Refused) -> Refusal {
    let code = match refused {
        Refused::Invalid(_) => Code::InvalidParameter,
        Refused::NoCollection(_) => Code::NoCollection,
        Refused::NotFound(_) => Code::NotFound,
        Refused::Exists(_) => Code::Exists,
        Refused::Quota(_) => Code::Quota,
        Refused::NotNow(_) => Code::Busy,
        Refused::NotBootstrapped => Code::Unavailable,
    };
    Refusal::new(code, refused.to_string())
}
