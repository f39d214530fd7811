//! `ROOT/@access/*`: reports a client's roles to it. The node replies with all roles, and zenoh's rules drop
//! the replies for roles that the client does not have.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{FutureExt, StreamExt};
use odgm_shard_client::Role;
use odgm_shard_protocol::protocol::Keys;
use odgm_transport::Session;
use odgm_transport::session::{Declaration, Query, Sample};
use serde_json::json;
use tokio::sync::mpsc;

use super::captured::CapturedKeys;
use super::keys;
use crate::config::AccessSection;
use crate::json::json_sample;

/// Maximum number of queued queries.
const QUEUE: usize = 1024;
/// Maximum number of queries answered concurrently.
const SENDERS: usize = 8;

/// Serves the roles on one session until the declaration is dropped.
pub(super) fn serve(
    session: &dyn Session,
    keys: &Keys,
    captured: &CapturedKeys,
    options: &AccessSection,
) -> odgm_transport::Result<Box<dyn Declaration>> {
    let of_users = options.users.values().map(|user| &user.roles);
    let names: BTreeSet<&String> =
        of_users.chain(options.passwordless().map(|(_, roles)| roles)).flatten().collect();
    let role = |name: &String| {
        Some(json_sample(keys.role(name)?, &json!(describe(keys.root(), captured, options, name))))
    };
    let mut replies: Vec<Sample> = names.into_iter().filter_map(role).collect();
    replies.push(json_sample(keys.end_of_roles(), &json!({})));
    let replies: Arc<[Sample]> = replies.into();
    let (queue, queries) = mpsc::channel(QUEUE);
    tokio::spawn(answer(queries, replies));
    // If the queue is full, drop the query: a client that gets no reply sends its requests unchecked.
    session.serve(&keys.roles(), true, Arc::new(move |query| drop(queue.try_send(query))))
}

/// Runs until the declaration is dropped.
async fn answer(mut queries: mpsc::Receiver<Query>, replies: Arc<[Sample]>) {
    let reply = |query: Query| {
        let replies = replies.clone();
        // Sending on a stream may block on the client.
        let sending = tokio::task::spawn_blocking(move || {
            let (asked, stream) = (query.key.clone(), query.stream());
            let mut matching = replies.iter().filter(|reply| odgm_transport::intersects(&asked, &reply.key));
            matching.try_for_each(|reply| stream.send(Ok(reply.clone())))
        });
        sending.map(drop)
    };
    futures_util::stream::poll_fn(|context| queries.poll_recv(context))
        .for_each_concurrent(SENDERS, reply)
        .await;
}

fn describe(root: &str, captured: &CapturedKeys, options: &AccessSection, name: &str) -> Role {
    let mut role = Role::default();
    for grant in options.grants(name) {
        let keys = keys::Keys::of(root, captured, &grant);
        role.query.extend(keys.asked);
        role.subscribe.extend(keys.watched);
        role.grants.push(json!(grant));
    }
    role
}
