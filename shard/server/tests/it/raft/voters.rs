//! Voter changes that are interrupted between their two steps.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::Error;
use odgm_shard_server::replication::ShardState;

use super::grid::{Grid, Layers, TIMEOUT, name, status, write};
use super::options;

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_move_of_the_only_voter_can_be_reverted() {
    let mut grid = Grid::bootstrap(Layers::Memory, 1, options()).await;
    grid.leader().await;
    grid.start(2, 2).await;
    let (shard, [old, new]) = (grid.shard(1).clone(), [1, 2].map(|id| BTreeSet::from([ReplicaId(id)])));
    shard.add_learner(ReplicaId(2), NodeId(2)).await.unwrap();
    grid.settled(1).await;

    // The caller is cancelled after the first step, which cannot commit while the link is blocked.
    grid.network.block(&name(2), &name(1));
    let mut known = shard.status();
    tokio::select! {
        moved = shard.change_membership(new.clone(), old) => panic!("the move has ended: {moved:?}"),
        joint = known.wait_for(|status| status.voters.len() == 2) => drop(joint.unwrap()),
    }
    grid.network.heal();

    let taking_back = async {
        while let Err(error) =
            grid.shard(grid.leader().await).change_membership(BTreeSet::new(), new.clone()).await
        {
            assert!(!matches!(error, Error::Invalid(_)), "{error}");
            tokio::task::yield_now().await;
        }
        known.wait_for(|status| status.voters.len() == 1).await.map(drop)
    };
    tokio::time::timeout(TIMEOUT, taking_back).await.expect("the move is taken back").unwrap();
    grid.leader_among(&BTreeSet::from([1])).await;
    write(&shard, "alice", "1").await;
    assert_eq!(status(&shard).voters, [(ReplicaId(1), NodeId(1))]);
}
