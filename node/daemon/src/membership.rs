//! Cluster membership of this node: its identity, how it joins, and the records that all members share.

pub(crate) mod abandoned_records;
pub(crate) mod bootstrap;
pub(crate) mod enrolment;
pub mod identity;
pub(crate) mod installation;
pub(crate) mod names;
pub(crate) mod removal;
pub(crate) mod restore_status;
pub(crate) mod succession;
pub(crate) mod survey;
pub(crate) mod system;
pub(crate) mod upgrade;
pub(crate) mod vote_promise;
