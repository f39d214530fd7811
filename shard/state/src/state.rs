//! The state machine: applies the commands at a log position and returns outcomes and changes.
//!
//! It uses no clock, no randomness and no I/O other than the data layer. Time and ids are part of the
//! command, so all replicas that apply the same log hold the same state.

mod backward;
pub mod census;
mod change_row;
mod chunks;
mod coordination;
mod copying;
#[doc(hidden)]
pub mod counters;
pub mod deletion;
pub mod digest;
pub mod doubts;
mod era;
pub mod executor;
mod expiry;
pub mod history;
mod hold;
pub mod index;
mod job;
#[doc(hidden)]
pub mod layout;
mod listing;
pub(crate) mod merge_patch;
mod numbers;
mod outdated;
pub mod overlay;
#[doc(hidden)]
pub mod past;
mod past_rows;
mod payloads;
mod plan;
pub(crate) mod recent;
mod references;
pub mod requests;
pub mod salvage;
mod sequence;
pub mod series;
pub mod table;
pub mod topic_marks;
mod trail;
#[doc(hidden)]
pub mod undo;
pub mod usage;
pub mod view;
mod visibility;

pub use odgm_shard_protocol::model::{
    Accumulator, Aggregates, Batch, CLAIM_ENTRY, Change, ChangeKind, Check, CheckKind, ClaimEntry,
    ClaimToken, Command, Comparison, Condition, Done, Due, Ending, Evaluator, Exceeded, Failure, Filter,
    Gate, Handoff, Held, IndexQuery, IndexSource, IndexSpec, LockRequest, MAX_WAITERS, Mode, Number,
    Operation, Operator, Outcome, Pointer, Record, Refusal, Resource, Retain, Retries, Selection, Settings,
    Share, Step, StepDone, Terms, TxnDone, Upkeep, Usage, change, command, selection, settings,
};
pub use odgm_shard_protocol::model::{Origin, claim_key, handoff, outcome};

pub use expiry::{ClockStep, Horizon};
pub use history::HistoryBounds;
pub use payloads::payloads;
pub use table::{Applied, Input, ObjectTable, Position};
pub use view::{Head, ObjectView, ViewSource};
