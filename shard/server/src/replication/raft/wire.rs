//! Messages between replicas: their encoding, sending and delivery.

pub(crate) mod encode;
#[cfg(test)]
mod golden;
pub(crate) mod inbox;
pub(crate) mod message;
pub(crate) mod network;
pub(crate) mod node_message;
pub(crate) mod pipeline;
pub(crate) mod router;
