//! Byte transport over zenoh: six verbs (call, serve, publish, subscribe, announce, stream) and the links
//! between the nodes of a cluster, plus a simulated implementation.
//!
//! | verb | delivered | blocks |
//! |---|---|---|
//! | call / serve | replies until the query ends or times out | a call may block while the link is full; replies use bounded queues |
//! | publish / subscribe | at most once | [`Session::publish`] may block; call it only where that is allowed |
//! | announce | presence as each observer sees it: a hint | never |
//! | stream | pulled by the receiver in ranges, resumable | never |
//!
//! The crate deals only with key expressions and bytes, not with objects, consensus or storage.

pub mod bandwidth;
pub mod cores;
pub mod crypto;
pub mod endpoint;
pub mod error;
mod features;
pub mod held_port;
mod key_expr;
pub mod link;
pub mod login;
pub mod node_identity;
mod observer;
pub mod options;
pub mod platform;
pub mod proof;
pub mod redact;
pub mod relay;
pub mod secrets;
pub mod session;
pub mod settings;
#[cfg(feature = "testing")]
pub mod sim;
pub mod spelling;
mod splicing;
pub mod stream;
#[cfg(feature = "testing")]
pub mod suite;
#[cfg(feature = "testing")]
pub mod tcp_proxy;
pub mod time_window;
pub mod timer;
mod unpoisoned;
pub mod uptime;
pub mod wire;
pub mod zenoh;

pub use ::zenoh::key_expr::{KeyExpr, OwnedKeyExpr, keyexpr};
pub use error::{Error, Result};
pub use session::Session;

pub use self::key_expr::{canonize, intersects};
