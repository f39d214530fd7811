//! Runs each fuzz target on its seeds, and on mutations of them that depend only on a fixed seed. The
//! mutations of HTTP requests are tested beside their target.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../fuzz/src/lib.rs"]
#[allow(unreachable_pub, reason = "it is the root of a crate of its own, too")]
mod targets;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use self::targets::{ADMIN, BACKUP, IMPORT, REQUEST, ROS, STATE, TARGETS, Target};

/// Separators, wildcards, and the numbers and characters at which parsers tend to fail.
const TOKENS: &str = "/ ; = , : . - % \" ' \\ [ ] { } \n \r \t \0 * ** $* @ ü 😀 %00 \\ud800 0 1 s ms NaN inf 1e999 null \
                      4294967296 9223372036854775808 18446744073709551615";

fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut StdRng) {
    let span = |bytes: &[u8], random: &mut StdRng| {
        let start = random.random_range(0..=bytes.len());
        // Either a few bytes, or the rest of a word or number.
        let word = bytes[start..].iter().take_while(|byte| byte.is_ascii_alphanumeric()).count();
        start..bytes.len().min(start + if random.random() { word } else { random.random_range(0..4) })
    };
    let (place, other) = (span(input, random), seeds.choose(random).unwrap());
    let replacement = match random.random_range(0..6) {
        0 => Vec::new(),
        1 => Vec::from_iter(place.clone().map(|_| random.random::<u8>())),
        2 => input[place.clone()].repeat(*[2, 3, 300].choose(random).unwrap()),
        3 => other[span(other, random)].to_vec(),
        _ => Vec::from_iter(TOKENS.split(' ')).choose(random).unwrap().as_bytes().to_vec(),
    };
    input.splice(place, replacement);
}

fn run(target: Target, input: &[u8]) -> bool {
    let outcome = std::panic::catch_unwind(|| (target.run)(input));
    outcome.unwrap_or_else(|_| panic!("{} failed on b\"{}\"", target.name, input.escape_ascii()))
}

fn check(target: Target, cases: usize) {
    let (seeds, mut random, mut accepted) = ((target.seeds)(), StdRng::seed_from_u64(7), 0);
    for seed in seeds.iter().cycle().take(cases) {
        let mut input = seed.clone();
        for _ in 0..random.random_range(1..=3) {
            mutate(&mut input, &seeds, &mut random);
        }
        accepted += usize::from(run(target, &input));
    }
    assert!(accepted >= cases / 50, "only {accepted} of {cases} inputs passed the checks of their syntax");
}

#[test]
fn every_seed_is_accepted() {
    for target in TARGETS {
        for seed in (target.seeds)() {
            assert!(run(target, &seed), "{} refused b\"{}\"", target.name, seed.escape_ascii());
        }
    }
}

#[test]
fn a_request_is_refused_or_means_the_same_when_it_is_encoded_again() {
    check(REQUEST, 20_000);
}

#[test]
fn admitted_commands_apply_and_leave_a_consistent_state() {
    check(STATE, 1500);
}

#[test]
fn an_accepted_description_leaves_readable_records() {
    check(ADMIN, 1500);
}

#[test]
fn a_ros_message_is_refused_or_has_the_same_fields_in_every_read() {
    check(ROS, 10_000);
}

#[test]
fn a_verified_backup_has_the_keys_that_it_counts() {
    check(BACKUP, 3000);
}

#[test]
fn an_accepted_file_is_imported_equally_from_its_exports() {
    check(IMPORT, 600);
}
