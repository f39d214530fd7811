//! Tests of the transport through its public interface, on zenoh and on the simulated network.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod compression;
mod heard;
mod links;
mod network;
mod readers;
mod signatures;
mod sim;
mod slow;
mod tcp_proxy;
mod zenoh;
