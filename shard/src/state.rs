//! The state machine: applies the commands at a log position and returns outcomes and changes.
//!
//! It uses no clock, no randomness and no I/O other than the data layer. Time and ids are part of the
//! command, so all replicas that apply the same log hold the same state.

mod aggregate;
pub mod change;
pub mod command;
mod coordination;
pub(crate) mod counters;
pub(crate) mod deletion;
pub mod digest;
pub(crate) mod executor;
mod expiry;
mod fields;
mod filter;
mod gate;
pub(crate) mod handoff;
pub(crate) mod history;
pub mod index;
pub(crate) mod layout;
mod listing;
pub(crate) mod merge_patch;
pub(crate) mod outcome;
pub(crate) mod overlay;
mod plan;
pub(crate) mod recent;
mod record;
pub(crate) mod requests;
pub mod selection;
mod sequence;
pub mod settings;
pub mod table;
pub mod usage;
pub mod view;
mod visibility;

pub use aggregate::{Accumulator, Aggregates, Evaluator, Number, Terms};
pub use change::{Change, ChangeKind};
pub use command::{
    Batch, Check, CheckKind, Command, Condition, Done, LockRequest, Operation, Outcome, Refusal, Step,
    StepDone, TxnDone, Upkeep,
};
pub(crate) use coordination::claim_key;
pub use coordination::{CLAIM_ENTRY, MAX_WAITERS};
pub(crate) use expiry::EarlierClock;
pub use expiry::{Due, Horizon};
pub use fields::Pointer;
pub use filter::{Comparison, Filter, Operator};
pub use gate::{Gate, Mode};
pub use handoff::Handoff;
pub use history::HistoryBounds;
pub use index::IndexQuery;
pub use selection::Selection;
pub use settings::{IndexSource, IndexSpec, Retain, Settings};
pub use table::{Applied, Input, ObjectTable, Position};
pub use usage::{Exceeded, Held, Resource, Share, Usage};
pub use view::{Head, ObjectView, Record, ViewSource};
