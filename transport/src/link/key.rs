//! The key expressions of the links.

use super::{Class, LinkOptions, PeerId};
use crate::{Error, KeyExpr, Result};

impl Class {
    pub(super) const ALL: [Class; 3] = [Class::Control, Class::Log, Class::Bulk];

    pub(super) fn chunk(self) -> &'static str {
        match self {
            Class::Control => "control",
            Class::Log => "log",
            Class::Bulk => "bulk",
        }
    }
}

fn key(text: String) -> Result<KeyExpr<'static>> {
    KeyExpr::try_from(text.clone())
        .map_err(|error| Error::InvalidKey { key: text, reason: error.to_string() })
}

/// Returns the key on which a node receives messages of a class.
pub(super) fn inbox(cluster: &str, to: PeerId, class: Class) -> Result<KeyExpr<'static>> {
    key(format!("@odgm/{cluster}/link/{to}/{}", class.chunk()))
}

/// Returns the presence key for this epoch of this node.
pub(super) fn presence(options: &LinkOptions) -> Result<KeyExpr<'static>> {
    key(format!("@odgm/{}/node/{}/{}/{:x}", options.cluster, options.me, options.name, options.epoch))
}

/// Returns the key expression that matches the presence of every node.
pub(super) fn presences(cluster: &str) -> Result<KeyExpr<'static>> {
    key(format!("@odgm/{cluster}/node/*/*/*"))
}

/// Returns the key that announces the highest frame version that this epoch of this node reads.
pub(super) fn frames(options: &LinkOptions, version: u8) -> Result<KeyExpr<'static>> {
    key(format!("@odgm/{}/frames/{}/{:x}/{version}", options.cluster, options.me, options.epoch))
}

/// Returns the key expression that matches all frame version announcements. A node without one reads version
/// 1.
pub(super) fn all_frames(cluster: &str) -> Result<KeyExpr<'static>> {
    key(format!("@odgm/{cluster}/frames/*/*/*"))
}

/// Parses a frame version announcement into the node, its epoch and the version.
pub(super) fn parse_frames(key: &str) -> Option<(PeerId, u64, u8)> {
    let mut chunks = key.rsplit('/');
    let version = chunks.next()?.parse().ok()?;
    let epoch = u64::from_str_radix(chunks.next()?, 16).ok()?;
    let id = u64::from_str_radix(chunks.next()?, 16).ok()?;
    (chunks.next()? == "frames").then_some((PeerId(id), epoch, version))
}

/// Parses a presence key into the node, its name and its epoch.
pub(super) fn parse_presence(key: &str) -> Option<(PeerId, &str, u64)> {
    let mut chunks = key.rsplit('/');
    let epoch = u64::from_str_radix(chunks.next()?, 16).ok()?;
    let name = chunks.next()?;
    let id = u64::from_str_radix(chunks.next()?, 16).ok()?;
    (chunks.next()? == "node").then_some((PeerId(id), name, epoch))
}
