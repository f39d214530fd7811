//! What the own value of a file's object says about the file.

use odgm_shard_protocol::model::file::Manifest;
use serde::Serialize;

/// The manifest, and the members that only clients read.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Description {
    #[serde(flatten)]
    pub(super) manifest: Manifest,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) executable: bool,
}

impl Description {
    pub(super) fn parse(payload: &[u8]) -> Result<Self, String> {
        let manifest = Manifest::parse(payload)?;
        let members = serde_json::from_slice::<serde_json::Value>(payload);
        Ok(Description { manifest, executable: members.is_ok_and(|members| members["executable"] == true) })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and strings are valid JSON")
    }
}
