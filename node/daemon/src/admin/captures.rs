//! Decides which keys a request may capture.

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::capture::{self, CaptureSpec};

use crate::admin::handles::Admin;

/// Checks the captures that a request gives to a collection.
///
/// Capturing keys grants them to the collection's roles. A node cannot tell who sent a request, so if a role
/// administers only this collection, it may capture only the keys under its own name, and those that it has
/// already or that the configuration gives it.
pub(super) fn check(admin: &Admin, name: &str, wanted: &[CaptureSpec]) -> Result<(), Refusal> {
    capture::check_root(wanted, &admin.member.config.cluster.root)
        .map_err(|error| Refusal::new(Code::InvalidParameter, error.to_string()))?;
    if !admin.clients.has_own_administrator(name) {
        return Ok(());
    }
    let map = admin.member.records();
    let recorded = map.collections.iter().filter(|(known, _)| known.as_str() == name);
    let recorded = recorded.flat_map(|(_, collection)| &collection.record.capture);
    let given: Vec<&CaptureSpec> =
        recorded.chain(admin.member.config.captures.get(name).into_iter().flatten()).collect();
    let is_allowed = |spec: &&CaptureSpec| {
        spec.keys.split('/').next() == Some(name) || given.iter().any(|given| given.keys == spec.keys)
    };
    wanted.iter().find(|spec| !is_allowed(spec)).map_or(Ok(()), |CaptureSpec { keys, .. }| {
        let message = format!(
            "a role has admin on collection {name} by name, so it may capture only keys under {name}/; \
             to allow {keys:?}, add that capture to the collection in the configuration of the nodes"
        );
        Err(Refusal::new(Code::Forbidden, message))
    })
}
