//! `odgm bench`: throughput and latency of a cluster, compared with baselines measured on the same machine in
//! the same run.

mod bulk_load;
mod cluster;
pub(crate) mod compare;
mod disk;
pub(crate) mod echo;
pub(crate) mod events;
pub(crate) mod kv;
mod load;
mod report;
mod run;
pub(crate) mod storage;
mod target;
