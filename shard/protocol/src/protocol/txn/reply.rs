//! The payload of a transaction's reply.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{Done, StepDone, TxnDone};
use crate::object::ObjectId;

#[derive(Serialize, Deserialize)]
struct DoneJson {
    branch: String,
    revision: u64,
    results: Vec<ResultJson>,
}

#[derive(Serialize, Deserialize)]
struct ResultJson {
    object: String,
    revision: u64,
    created_revision: u64,
    version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
}

/// Encodes the payload of a transaction's reply.
pub(crate) fn encode_done(done: &TxnDone) -> Bytes {
    let result = |step: &StepDone| ResultJson {
        object: step.object.as_str().to_owned(),
        revision: step.done.revision,
        created_revision: step.done.created_revision,
        version: step.done.version,
        value: step.done.value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned()),
    };
    let json = DoneJson {
        branch: if done.then { "then" } else { "else" }.to_owned(),
        revision: done.revision,
        results: done.results.iter().map(result).collect(),
    };
    serde_json::to_vec(&json).expect("strings and numbers always serialize").into()
}

/// Decodes the payload of a transaction's reply; `time` is the reply's timestamp.
pub(crate) fn decode_done(payload: &[u8], time: u64) -> Option<TxnDone> {
    let json: DoneJson = serde_json::from_slice(payload).ok()?;
    let then = match json.branch.as_str() {
        "then" => true,
        "else" => false,
        _ => return None,
    };
    let step = |result: ResultJson| {
        let done = Done {
            revision: result.revision,
            created_revision: result.created_revision,
            version: result.version,
            expires_unix_ms: 0,
            time,
            value: result.value.map(Bytes::from),
        };
        Some(StepDone { object: ObjectId::parse(&result.object).ok()?, done })
    };
    let results = json.results.into_iter().map(step).collect::<Option<_>>()?;
    Some(TxnDone { then, revision: json.revision, time, results })
}
