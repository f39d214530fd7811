//! The data directory of a node: its storage, and the files that record who the node is and what it has promised.

pub(crate) mod abandoned_records;
pub(crate) mod attempt;
pub(crate) mod enrolment;
pub mod identity;
pub(crate) mod installation;
pub(crate) mod losses;
pub(crate) mod stores;
pub(crate) mod succession;
pub(crate) mod vote_promise;
