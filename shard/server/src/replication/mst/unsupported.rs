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
    const MERGE: &str = "merge: the replicas of this collection write without coordination, so one of two concurrent \
     merges would be lost; use entries, or a raft or none collection";
    const EXCLUSIVE: &str = "lock and claim: the replicas of this collection write without coordination, so none can \
     exclude another; use a raft or none collection";
    const TOUCH: &str =
        "touch in a transaction: this kind of collection supports touch only as a command of its own";
    let of_step = |step: &Step| match step {
        Step::Put { .. } | Step::Delete { .. } => None,
        Step::Increment { .. } => Some(INCREMENT),
        Step::Merge { .. } => Some(MERGE),
        Step::Touch { .. } => Some(TOUCH),
    };
    match &command.operation {
        Operation::Put { condition, .. } => (*condition != Condition::None).then_some(CONDITION),
        Operation::Delete { if_revision, .. } => if_revision.is_some().then_some(CONDITION),
        Operation::Increment { .. } => Some(INCREMENT),
        Operation::Touch { .. } | Operation::Upkeep(_) => None,
        Operation::Conditional { step: Step::Merge { .. }, .. } => Some(MERGE),
        Operation::Conditional { .. } => Some(CONDITION),
        Operation::Lock(_) | Operation::Claim { .. } | Operation::Fail { .. } | Operation::Peek => {
            Some(EXCLUSIVE)
        }
        Operation::Txn { checks, .. } if !checks.is_empty() => Some(IF),
        Operation::Txn { .. }
        | Operation::Load(_)
        | Operation::Capture(_)
        | Operation::CaptureWildcard(_)
        | Operation::Mirror { .. } => command.operation.steps().find_map(of_step),
    }
}
