//! The id of a server-sent event: the position of its stream in all partitions.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderName};
use odgm_shard_client::Place;
use odgm_shard_protocol::object::Partition;

use super::error::Result;
use super::headers::{invalid, single};

pub(super) type Places = BTreeMap<Partition, Place>;

/// Returns the positions in `Last-Event-ID`.
pub(super) fn resumed_places(headers: &HeaderMap) -> Result<Option<Places>> {
    let id = single(headers, &HeaderName::from_static("last-event-id"))?;
    id.map(|id| decode_id(id).ok_or_else(|| invalid("invalid Last-Event-ID"))).transpose()
}

/// Lists the next revision of each partition, separated by dots. A revision is preceded by `INCARNATION-` if its
/// incarnation differs from the previous one. A partition without a position has an empty field.
pub(super) fn encode_id(places: &Places) -> String {
    let (mut id, mut position, mut incarnation) = (String::new(), 0, None);
    for (Partition(partition), place) in places.iter().filter(|(_, place)| place.next > 0) {
        id.extend((position..*partition).map(|_| '.'));
        if place.incarnation.as_deref() != incarnation {
            incarnation = place.incarnation.as_deref();
            id.extend([incarnation.unwrap_or_default(), "-"]);
        }
        id.push_str(&place.next.to_string());
        position = *partition;
    }
    id
}

pub(super) fn decode_id(id: &str) -> Option<Places> {
    let (mut places, mut incarnation) = (Places::new(), "");
    for (partition, field) in (0..).zip(id.split('.')).filter(|(_, field)| !field.is_empty()) {
        let next;
        (incarnation, next) = field.split_once('-').unwrap_or((incarnation, field));
        if !matches!(incarnation.len(), 0 | 32) || !incarnation.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let (next, incarnation) = (next.parse().ok()?, Some(incarnation).filter(|it| !it.is_empty()));
        places.insert(Partition(partition), Place { next, incarnation: incarnation.map(str::to_owned) });
    }
    Some(places)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn ids_round_trip() {
        let mut random = StdRng::seed_from_u64(1);
        let incarnations = [None, Some("a".repeat(32)), Some("0".repeat(32))];
        for _ in 0..1000 {
            let place = |_| {
                let incarnation = incarnations[random.random_range(0..3)].clone();
                (
                    Partition(random.random_range(0..6)),
                    Place { next: random.random_range(1..20), incarnation },
                )
            };
            let places: Places = (0..4).map(place).collect();
            assert_eq!(decode_id(&encode_id(&places)), Some(places));
        }
        assert_eq!(decode_id("abc-1"), None);
    }
}
