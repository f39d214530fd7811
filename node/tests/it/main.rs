//! Tests of the node from the outside.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod admin;
mod architecture;
mod backends;
mod backup;
mod bench;
mod cli;
mod cli_node;
mod clocks;
mod config;
mod config_page;
mod contract;
mod counter;
mod cut;
mod deleted_collection;
mod divergent;
mod doctor;
mod duplicate_node;
mod events;
mod freeze;
mod full_disk;
mod idle;
mod input;
mod kill;
mod kinds;
mod lease;
mod large_object;
mod machine_stop;
mod other_clusters;
mod outage;
mod plain_client;
mod quota;
mod ready;
mod released;
mod replace;
mod replica_moves;
mod secrets;
mod sessions;
mod shell;
mod shrink_cluster;
mod ttl;
mod versions;
mod zenoh_client;
