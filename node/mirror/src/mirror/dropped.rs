//! Recognizes what a robot has dropped by itself: by its clock, its retention or for lack of space. The target has its own
//! deadlines and retention, so the mirror of a subset does not pass such deletes on.

use odgm_shard_client::{Event, Previous};
use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::protocol::Code;
use odgm_shard_state::ntp::unix_ms;

use crate::end::End;
use crate::problem::{At, Problem, Side};

/// Removes the expiries from consecutive changes of a partition. An event does not name its cause, but the history has
/// the deadline of the deleted value.
pub(super) async fn remove_expiries(source: &End, events: &mut Vec<Event>) -> Result<(), Problem> {
    let collection = source.client.collection(source.name.as_str()).at(Side::Source)?;
    let mut previous = collection.previous_values(&source.subset.pattern());
    let mut kept: Vec<Event> = Vec::with_capacity(events.len());
    for event in std::mem::take(events) {
        let deadline = match event.deleted && time_of(&event.key).is_none() {
            true => match previous.of(&event).await {
                Ok(Previous::Value(value)) => value.expires_unix_ms,
                Err(error) if !matches!(error.code(), Some(Code::Unsupported | Code::InvalidParameter)) => {
                    return Err(Side::Source.failed(error));
                }
                _ => 0,
            },
            false => 0,
        };
        if !(1..=committed_ms(&event)).contains(&deadline) {
            kept.push(event);
        } else if event.key.entry.is_none() {
            // The entries of an object expire just before its own value, in the same command.
            let is_its_entry = |it: &mut Event| {
                it.deleted && it.key.object == event.key.object && committed_ms(it) >= deadline
            };
            while kept.pop_if(is_its_entry).is_some() {}
        }
    }
    *events = kept;
    Ok(())
}

/// Rounds up, as a deadline may be.
fn committed_ms(event: &Event) -> u64 {
    event.found.timestamp.map_or(0, |at| unix_ms(at.time) + 1)
}
