//! The connection of a client with several endpoints, which applies the rule of [`failover`](crate::failover).
//!
//! zenoh leaves a node only when the connection closes, and cannot be told to leave one. Each zenoh session here
//! therefore has one endpoint, and a move replaces the session.

mod dial;
mod exchange;
mod monitor;
mod pending;
mod probe;
mod session;

pub(crate) use self::exchange::Exchange;
pub(crate) use self::monitor::{may_be_service, open};
pub(crate) use self::pending::Pending;
pub(crate) use self::session::MovingSession;
