//! The commands that divergent kinds reject, with the reasons.

use crate::state::{Command, Condition, Operation, Step};

/// Returns why replicas that write without coordination cannot run a command, or `None` if they can.
pub fn unsupported(command: &Command) -> Option<&'static str> {
    const CONDITION: &str = "conditional write: the replicas of this collection write without coordination, so none can evaluate \
     a condition; use a raft or none collection";
    const INCREMENT: &str = "increment: the replicas of this collection write without coordination, so one of two concurrent \
     increments would be lost; use a raft or none collection";
    const IF: &str = "transaction with if: the replicas of this collection write without coordination, so none can \
     evaluate a condition; use a raft or none collection";
    let increments = |step: &Step| matches!(step, Step::Increment { .. });
    match &command.operation {
        Operation::Put { condition, .. } => (*condition != Condition::None).then_some(CONDITION),
        Operation::Delete { if_revision, .. } => if_revision.is_some().then_some(CONDITION),
        Operation::Increment { .. } => Some(INCREMENT),
        Operation::Touch { .. } | Operation::Upkeep(_) => None,
        Operation::Txn { checks, .. } if !checks.is_empty() => Some(IF),
        Operation::Txn { then, otherwise, .. } => {
            then.iter().chain(otherwise).any(increments).then_some(INCREMENT)
        }
    }
}
