//! The plain types of the state machine: commands, their outcomes, changes, and the selections of reads.

mod aggregate;
mod ancestor;
pub mod change;
mod claim;
#[doc(hidden)]
pub mod clock;
pub mod command;
mod fields;
pub mod file;
mod filter;
mod gate;
pub mod handoff;
mod index_query;
mod mirror;
mod moment;
pub mod naming;
pub mod outcome;
pub mod patch;
mod record;
pub mod selection;
pub mod series;
pub mod settings;
pub mod usage;

pub use aggregate::{Accumulator, Aggregates, Evaluator, Number, Terms};
pub use ancestor::Ancestor;
pub use change::{Change, ChangeKind, Origin};
pub use claim::{
    CLAIM_ENTRY, ClaimEntry, ClaimToken, Ending, FREE_DELIVERIES, Failure, MAX_WAITERS, Retries, claim_key,
};
pub use command::{
    Batch, Check, CheckKind, Command, Condition, Done, Due, LockRequest, MarkedTopic, Operation, Outcome,
    Refusal, Step, StepDone, TopicMark, TxnDone, Upkeep,
};
pub use fields::Pointer;
pub use filter::{Comparison, Filter, Operator};
pub use gate::{Gate, Mode};
pub use handoff::Handoff;
pub use index_query::{IndexQuery, MAX_INDEXED_BYTES, scalar, scalar_at};
pub use mirror::{CollectionRole, Fence, Takeover};
pub use moment::Moment;
pub use record::Record;
pub use selection::{NameRange, Selection};
pub use settings::{IndexSource, IndexSpec, PastRule, Retain, Settings};
pub use usage::{Exceeded, Held, Resource, Share, Usage};
