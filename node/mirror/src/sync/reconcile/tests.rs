//! Runs the reconciler on a model of a site and its robots. Between any two of its calls, clients write, a delayed write
//! arrives, a clock goes wrong, a side is replaced, or the sync is killed.

mod cluster;
mod robot;
mod world;

use std::cell::RefCell;
use std::collections::BTreeSet;

use rand::SeedableRng;
use rand::rngs::StdRng;

use self::robot::Robot;
use self::world::Clients::{Mergers, Owners, Readers, Rivals};
use self::world::Fault::{BlindToExpiry, Forgetful, Losses, Promotion, Restore, RobotClocks, SiteClock};
use self::world::{Clients, Fault, KEYS, SITE, Setup, World};
use crate::sync::plan::EXPIRY_GAP_MS;
use crate::sync::side::{SyncDirection, SyncSide};

/// Returns the world after the writes have stopped, and the syncs have had time to catch up.
fn run(seed: u64, setup: Setup) -> World {
    let world = RefCell::new(World::new(StdRng::seed_from_u64(seed), setup));
    let mut robots = Vec::from_iter((1..=setup.robots).map(|own| Robot::new(&world, own)));
    for turn in 0..45 {
        world.borrow_mut().is_calm = turn >= 30;
        (0..5).for_each(|_| drop(world.borrow_mut().disturb()));
        if turn == 33 {
            world.borrow_mut().pass(EXPIRY_GAP_MS, None);
            while !world.borrow().delayed.is_empty() {
                world.borrow_mut().deliver();
            }
        }
        // The last of several robots is away for most of the time.
        let online =
            if setup.robots > 1 && (6..27).contains(&turn) { setup.robots - 1 } else { setup.robots };
        for robot in &mut robots[..online] {
            let outcome = robot.turn(&KEYS[turn % 3].parse().unwrap());
            assert!(turn < 30 || outcome.is_ok(), "seed {seed}");
        }
    }
    drop(robots);
    world.into_inner()
}

fn setup(robots: usize, on_robots: Clients, at_site: Clients, faults: &'static [Fault]) -> Setup {
    Setup { robots, on_robots, at_site, faults, ..Setup::default() }
}

/// Returns the first seed after which the clusters differ, or a property does not hold.
fn violation(setup: Setup, holds: fn(&World) -> bool) -> Option<(u64, &'static str)> {
    let seeds =
        std::env::var("ODGM_SYNC_SEEDS").map_or(500 / setup.robots as u64, |seeds| seeds.parse().unwrap());
    let found = (0..seeds).find_map(|seed| {
        let world = run(seed, setup);
        let differs =
            world.clusters.iter().any(|cluster| cluster.contents() != world.clusters[SITE].contents());
        // In one direction, a key that the source has lost stays on the other side.
        let may_differ = setup.rules.source().is_some()
            && (world.has(Losses) || world.clusters[SITE].values.is_empty() && world.has(Restore));
        if differs && !may_differ {
            Some((seed, "the clusters differ"))
        } else {
            (!holds(&world)).then_some((seed, "the property is violated"))
        }
    });
    found.inspect(|(seed, _)| {
        let log = run(*seed, Setup { is_traced: true, ..setup }).log;
        log.trace.iter().for_each(|(cause, state)| println!("{cause:24} {state}"));
    })
}

#[track_caller]
fn check_either_preference(mut setup: Setup, holds: fn(&World) -> bool) {
    for prefer in SyncSide::BOTH {
        setup.rules.prefer = prefer;
        assert_eq!(violation(setup, holds), None, "{} robots, {prefer:?} preferred", setup.robots);
    }
}

fn loses_nothing(World { clusters, log, .. }: &World) -> bool {
    let texts =
        log.listed.iter().flat_map(|(_, loss)| &loss.value).flat_map(|value| str::from_utf8(&value.payload));
    let listed: BTreeSet<u64> =
        texts.flat_map(|text| text.split(|it: char| !it.is_ascii_digit())).flat_map(str::parse).collect();
    let present = clusters.iter().flat_map(cluster::Cluster::numbers).collect();
    (1..=log.last).all(|number| {
        [&present, &log.superseded, &listed, &log.wiped].iter().any(|set| set.contains(&number))
    })
}

fn lists_what_returns(World { clusters, log, .. }: &World) -> bool {
    clusters[SITE].values.keys().all(|key| {
        let has_returned = clusters[SITE].members(key).values().any(|number| log.superseded.contains(number));
        !has_returned || log.listed.iter().any(|(other, _)| other == key)
    })
}

fn has_the_last_writes_of_owners(World { clusters, log, .. }: &World) -> bool {
    log.owned.iter().all(|(key, members)| clusters[SITE].members(key) == *members)
}

fn never_deletes_revives_or_shortens_at_the_site(world: &World) -> bool {
    world.log.writes.iter().filter(|(at, ..)| *at == SITE).all(|(_, before, step)| {
        before.value.is_some()
            && step.value.is_some()
            && (before.ttl_ms() == 0) == (step.ttl_ms == 0)
            && step.ttl_ms >= before.ttl_ms()
    })
}

fn never_writes_the_site(world: &World) -> bool {
    world.log.writes.iter().all(|(at, ..)| *at != SITE)
}

/// The only writer keeps its values. A key that it has deleted may return.
fn never_rolls_the_robot_back(world: &World) -> bool {
    world
        .log
        .writes
        .iter()
        .all(|(at, before, step)| *at == SITE || before.value.is_none() || before.value == step.value)
}

#[test]
fn sides_that_write_their_own_members_never_conflict_or_lose_a_write() {
    for robots in [1, 3] {
        check_either_preference(setup(robots, Owners, Owners, &[]), |world| {
            world.log.listed.is_empty() && has_the_last_writes_of_owners(world)
        });
    }
}

#[test]
fn every_change_is_present_superseded_or_listed() {
    for robots in [1, 3] {
        check_either_preference(setup(robots, Rivals, Rivals, &[]), |world| {
            loses_nothing(world) && lists_what_returns(world)
        });
        check_either_preference(setup(robots, Rivals, Rivals, &[Losses]), loses_nothing);
    }
}

#[test]
fn no_clock_of_a_robot_deletes_revives_or_shortens_a_key_of_the_site() {
    check_either_preference(setup(2, Readers, Rivals, &[RobotClocks, SiteClock]), never_writes_the_site);
    let merging = setup(2, Mergers, Rivals, &[RobotClocks, SiteClock]);
    assert_eq!(violation(merging, never_deletes_revives_or_shortens_at_the_site), None);
}

#[test]
fn the_early_expiry_of_a_copy_at_the_site_deletes_no_original() {
    check_either_preference(setup(1, Owners, Readers, &[SiteClock]), |world| {
        // The robot has only originals until it gets a key back that has outlasted them at the site.
        let writes = world.log.writes.iter().filter(|(at, ..)| *at != SITE);
        writes
            .take_while(|(.., step)| step.value.is_none())
            .all(|(_, before, _)| (1..=EXPIRY_GAP_MS).contains(&before.ttl_ms()))
    });
}

#[test]
fn a_failover_or_restore_loses_nothing_that_a_robot_has() {
    check_either_preference(setup(1, Rivals, Readers, &[Promotion, Restore]), |world| {
        never_rolls_the_robot_back(world) && lists_what_returns(world)
    });
    for robots in [1, 3] {
        check_either_preference(setup(robots, Rivals, Rivals, &[Promotion, Restore]), loses_nothing);
    }
}

#[test]
fn a_robot_that_was_away_does_not_roll_a_complete_standby_back() {
    check_either_preference(setup(3, Readers, Rivals, &[Promotion]), never_writes_the_site);
}

#[test]
fn all_faults_together_leave_the_clusters_equal() {
    check_either_preference(
        setup(3, Rivals, Rivals, &[Losses, RobotClocks, SiteClock, Promotion, Restore]),
        |world| !world.log.writes.is_empty(),
    );
}

#[test]
fn one_direction_never_writes_its_source_and_lists_what_it_reverts() {
    for faults in [&[][..], &[Losses]] {
        let mut setup = setup(1, Rivals, Rivals, faults);
        setup.rules.direction = SyncDirection::Down;
        assert_eq!(violation(setup, |world| never_writes_the_site(world) && loses_nothing(world)), None);
        setup.rules.direction = SyncDirection::Up;
        assert_eq!(
            violation(setup, |world| world.log.writes.iter().all(|(at, ..)| *at == SITE)
                && loses_nothing(world)),
            None
        );
    }
}

#[test]
fn a_robot_that_only_follows_equals_a_restored_site() {
    let mut setup = setup(1, Rivals, Rivals, &[Promotion, Restore]);
    setup.rules.direction = SyncDirection::Down;
    assert_eq!(violation(setup, never_writes_the_site), None);
}

#[test]
fn the_model_finds_a_sync_that_passes_on_expiries_or_forgets_what_was_agreed() {
    assert!(
        violation(setup(2, Readers, Rivals, &[RobotClocks, BlindToExpiry]), never_writes_the_site).is_some()
    );
    assert!(
        violation(setup(1, Rivals, Readers, &[Promotion, Restore, Forgetful]), never_rolls_the_robot_back)
            .is_some()
    );
}
