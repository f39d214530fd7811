//! The identity of zenoh-ext's advanced publishers. Each has its cache, token and heartbeats at
//! `KEY/@adv/pub/SESSION/ENTITY/…` (`advanced_publisher.rs`).

use crate::KeyExpr;

/// Takes the place of the entity if samples are ordered by their timestamps.
const UNNUMBERED: &str = "uhlc";

/// An advanced publisher of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublisherId {
    /// The zenoh id of its session.
    pub session: u128,
    /// Its id within the session, if it numbers its samples.
    pub entity: Option<u32>,
}

/// Where a numbered sample comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// The publisher.
    pub publisher: PublisherId,
    /// The sequence number, from 0.
    pub number: u32,
}

impl PublisherId {
    /// Returns the publisher that a sample with a timestamp of this clock, and no number, would have.
    pub fn of_clock(clock: [u8; 16]) -> Self {
        PublisherId { session: u128::from_le_bytes(clock), entity: None }
    }

    /// Splits the key of a token or heartbeat into the published key, which has no wildcard, and the publisher.
    pub fn of_cache(cache: &str) -> Option<(&str, Self)> {
        let (key, rest) = cache.split_once("/@adv/pub/").filter(|(key, _)| !key.contains('*'))?;
        let mut chunks = rest.split('/');
        let session = u128::from_str_radix(chunks.next()?, 16).ok()?;
        let entity = Some(chunks.next()?).filter(|entity| *entity != UNNUMBERED).map(str::parse);
        Some((key, PublisherId { session, entity: entity.transpose().ok()? }))
    }

    /// Returns the key expression of the publisher's cache.
    pub fn cache(self, key: &str) -> Option<KeyExpr<'static>> {
        let entity = self.entity.map_or_else(|| UNNUMBERED.to_owned(), |entity| entity.to_string());
        // An id may be written with leading zeros.
        let zeros = if self.session.leading_zeros() >= 4 { "$*" } else { "" };
        KeyExpr::try_from(format!("{key}/@adv/pub/{zeros}{:x}/{entity}/**", self.session)).ok()
    }
}
