//! The result of a consistency check of one shard, and the rule that decides it.
//!
//! A replica is declared to differ only when more than half of all voters have the same digest. Voters that
//! could not be compared count against that majority.

use odgm_shard_protocol::object::ReplicaId;
use serde::{Deserialize, Serialize};

/// The result for a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardResult {
    /// All replicas are equal.
    Consistent,
    /// A replica differs from the majority and will be rebuilt.
    Differs,
    /// Replicas differ, and no majority agrees. Nothing is changed.
    NoMajority,
    /// The replicas of an `mst` or `eventual` shard have not exchanged all writes yet.
    Converging,
    /// No difference was found, but not all replicas could be compared. Also any result of a later version.
    #[serde(other)]
    Incomplete,
}

impl ShardResult {
    /// Whether replicas that must be equal differ.
    pub(crate) fn is_inconsistent(self) -> bool {
        matches!(self, ShardResult::Differs | ShardResult::NoMajority)
    }

    /// Returns the name used in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            ShardResult::Consistent => "consistent",
            ShardResult::Differs => "differs",
            ShardResult::NoMajority => "no_majority",
            ShardResult::Incomplete => "incomplete",
            ShardResult::Converging => "converging",
        }
    }
}

/// The result for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaResult {
    /// Equal to the majority, or to all others that were compared.
    Equal,
    /// Differs from the majority.
    Differs,
    /// An earlier check found a difference, and the replica has not been rebuilt yet.
    Quarantined,
    /// Replicas differ, and it is unknown which one is correct.
    Undecided,
    /// Not compared; the report has the reason.
    #[serde(other)]
    NotCompared,
}

/// A replica's reply to a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Observation {
    /// The replica's digest and the revision that it covers.
    Digest(String, u64),
    /// The replica's data cannot be read, for the given reason.
    Damaged(String),
    /// The replica is quarantined.
    Quarantined,
    /// No result, for the given reason.
    Missing(String),
}

/// A replica of the checked shard, with its reply.
#[derive(Debug, Clone)]
pub(crate) struct Observed {
    pub(crate) node: String,
    pub(crate) replica: ReplicaId,
    pub(crate) is_voter: bool,
    pub(crate) observation: Observation,
}

impl Observed {
    fn digest(&self) -> Option<&str> {
        match &self.observation {
            Observation::Digest(digest, _) => Some(digest),
            _ => None,
        }
    }

    fn is_damaged(&self) -> bool {
        matches!(self.observation, Observation::Damaged(_))
    }
}

/// One replica in a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The name of the node.
    pub node: String,
    pub(crate) replica: ReplicaId,
    /// How the replica compares with the majority.
    pub result: ReplicaResult,
    /// The digest of its data, if it provided one.
    pub digest: Option<String>,
    pub(crate) revision: Option<u64>,
    /// Why there is no digest.
    pub reason: Option<String>,
}

/// The result of one check of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// `collection/partition`.
    pub shard: String,
    /// The result of the comparison.
    pub result: ShardResult,
    /// The revision at which the replicas were compared. Divergent replicas have no common revision.
    pub revision: Option<u64>,
    /// The result for each replica.
    pub replicas: Vec<ReplicaReport>,
    /// The reason why no replica was queried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Report {
    /// Builds the report for Raft replicas, whose digests were computed at the same log position.
    pub(crate) fn of_raft(shard: String, observed: &[Observed]) -> Report {
        let voters = || observed.iter().filter(|replica| replica.is_voter);
        let has_majority = |digest: &&str| {
            2 * voters().filter(|voter| voter.digest() == Some(digest)).count() > voters().count()
        };
        let majority = voters().filter_map(Observed::digest).find(has_majority);
        let all_equal = all_equal(observed) && !observed.iter().any(Observed::is_damaged);
        let replicas = replica_reports(observed, |digest| match majority {
            Some(majority) if digest == Some(majority) => ReplicaResult::Equal,
            Some(_) => ReplicaResult::Differs,
            None if all_equal => ReplicaResult::Equal,
            None => ReplicaResult::Undecided,
        });
        let has = |result| replicas.iter().any(|replica| replica.result == result);
        let result = if has(ReplicaResult::Undecided) {
            ShardResult::NoMajority
        } else if has(ReplicaResult::Differs) || has(ReplicaResult::Quarantined) {
            ShardResult::Differs
        } else if has(ReplicaResult::NotCompared) {
            ShardResult::Incomplete
        } else {
            ShardResult::Consistent
        };
        let equal = replicas.iter().find(|replica| replica.result == ReplicaResult::Equal);
        let revision = equal.into_iter().chain(&replicas).find_map(|replica| replica.revision);
        Report { shard, result, revision, replicas, reason: None }
    }

    /// Builds the report for replicas that accept writes independently. A difference between them is not a
    /// fault.
    pub(crate) fn of_divergent(shard: String, observed: &[Observed]) -> Report {
        let all_equal = all_equal(observed);
        let compared = if all_equal { ReplicaResult::Equal } else { ReplicaResult::Undecided };
        let replicas = replica_reports(observed, |_| compared);
        let result = match replicas.iter().any(|replica| replica.result == ReplicaResult::NotCompared) {
            true => ShardResult::Incomplete,
            false if all_equal => ShardResult::Consistent,
            false => ShardResult::Converging,
        };
        Report { shard, result, revision: None, replicas, reason: None }
    }

    /// Builds the report for a shard that could not be checked at all.
    pub fn failed(shard: String, reason: String) -> Report {
        let result = ShardResult::Incomplete;
        Report { shard, result, revision: None, replicas: Vec::new(), reason: Some(reason) }
    }

    /// Whether this replica was found to differ from the majority.
    pub(crate) fn names(&self, replica: ReplicaId) -> bool {
        self.replicas.iter().any(|named| named.replica == replica && named.result == ReplicaResult::Differs)
    }

    /// Returns the comma-separated node names of the replicas with one of these results.
    pub fn nodes(&self, results: &[ReplicaResult]) -> String {
        let replicas = self.replicas.iter().filter(|replica| results.contains(&replica.result));
        replicas.map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", ")
    }
}

fn all_equal(observed: &[Observed]) -> bool {
    let mut digests = observed.iter().filter_map(Observed::digest);
    digests.next().is_none_or(|first| digests.all(|digest| digest == first))
}

/// `compared` classifies a replica by its digest; a damaged replica has none.
fn replica_reports(
    observed: &[Observed],
    compared: impl Fn(Option<&str>) -> ReplicaResult,
) -> Vec<ReplicaReport> {
    let report = |replica: &Observed| {
        let (result, revision, reason) = match &replica.observation {
            Observation::Digest(digest, revision) => (compared(Some(digest)), Some(*revision), None),
            Observation::Damaged(reason) => (compared(None), None, Some(reason.clone())),
            Observation::Quarantined => (ReplicaResult::Quarantined, None, None),
            Observation::Missing(reason) => (ReplicaResult::NotCompared, None, Some(reason.clone())),
        };
        let digest = replica.digest().map(str::to_owned);
        ReplicaReport {
            node: replica.node.clone(),
            replica: replica.replica,
            result,
            digest,
            revision,
            reason,
        }
    };
    let mut reports: Vec<ReplicaReport> = observed.iter().map(report).collect();
    reports.sort_by(|first, second| first.node.cmp(&second.node));
    reports
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character for each replica: a digest (upper case for a learner), `!` damaged, `q` quarantined, `-` missing.
    fn observed(replicas: &str) -> Vec<Observed> {
        let replica = |(number, answer): (u64, char)| Observed {
            node: number.to_string(),
            replica: ReplicaId(number),
            is_voter: !answer.is_uppercase(),
            observation: match answer {
                '!' => Observation::Damaged(String::new()),
                'q' => Observation::Quarantined,
                '-' => Observation::Missing(String::new()),
                digest => Observation::Digest(digest.to_lowercase().to_string(), 1),
            },
        };
        (0..).zip(replicas.chars()).map(replica).collect()
    }

    #[test]
    fn rebuilding_a_replica_requires_a_majority_of_all_voters() {
        let cases = [
            ("a", ShardResult::Consistent, ""),
            ("aaa", ShardResult::Consistent, ""),
            ("aa-", ShardResult::Incomplete, ""),
            ("a--", ShardResult::Incomplete, ""),
            ("baa", ShardResult::Differs, "0"),
            ("aa!", ShardResult::Differs, "2"),
            ("aaq", ShardResult::Differs, ""),
            ("abaca", ShardResult::Differs, "1, 3"),
            ("aaaB", ShardResult::Differs, "3"),
            ("!", ShardResult::NoMajority, ""),
            ("ab", ShardResult::NoMajority, ""),
            ("ab-", ShardResult::NoMajority, ""),
            ("abc", ShardResult::NoMajority, ""),
            ("a!!", ShardResult::NoMajority, ""),
            ("aabb", ShardResult::NoMajority, ""),
            ("aab--", ShardResult::NoMajority, ""),
            ("abcAA", ShardResult::NoMajority, ""),
        ];
        for (replicas, result, rebuilt) in cases {
            let report = Report::of_raft(String::new(), &observed(replicas));
            assert_eq!((report.result, report.nodes(&[ReplicaResult::Differs]).as_str()), (result, rebuilt));
            assert_eq!(serde_json::json!(result), result.name());
        }
    }

    #[test]
    fn divergent_replicas_are_never_rebuilt() {
        let cases = [
            ("aaa", ShardResult::Consistent),
            ("aab", ShardResult::Converging),
            ("ab-", ShardResult::Incomplete),
        ];
        for (replicas, result) in cases {
            let report = Report::of_divergent(String::new(), &observed(replicas));
            assert_eq!((report.result, report.nodes(&[ReplicaResult::Differs]).as_str()), (result, ""));
        }
    }
}
