//! A seed gives the same run when repeated, after another seed, and in another process.

use std::process::Command;

use crate::run::{RunConfig, Scenario};
use crate::runner::run_on_new_thread;

const SECONDS: u64 = 5;
/// Tells `print_hash` what to run: a scenario's name and a seed.
const RUN_VARIABLE: &str = "KUBEMQ_SIM_RUN";

fn hash(scenario: Scenario, seed: u64) -> u64 {
    let report = run_on_new_thread(&RunConfig::new(scenario, seed, SECONDS)).unwrap();
    assert!(report.failure.is_none(), "{:?}", report.failure);
    report.hash
}

fn hash_in_subprocess(scenario: Scenario, seed: u64) -> u64 {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "tests::replay::print_hash", "--ignored", "--nocapture"])
        .env(RUN_VARIABLE, format!("{scenario} {seed}"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let text = String::from_utf8(output.stdout).unwrap();
    let hash = text.split("hash=").nth(1).and_then(|rest| rest.lines().next());
    hash.unwrap().parse().unwrap()
}

#[test]
#[ignore = "the subprocess of the other tests"]
fn print_hash() {
    let run = std::env::var(RUN_VARIABLE).unwrap();
    let (name, seed) = run.split_once(' ').unwrap();

    println!("hash={}", hash(Scenario::from_name(name).unwrap(), seed.parse().unwrap()));
}

#[test]
fn consensus_replays() {
    let first = hash(Scenario::Raft, 21);
    for _ in 0..4 {
        assert_eq!(hash(Scenario::Raft, 21), first);
    }
    assert_ne!(hash(Scenario::Raft, 22), first);
    assert_eq!(hash(Scenario::Raft, 21), first, "running another seed in between changed the result");
    assert_eq!(hash_in_subprocess(Scenario::Raft, 21), first);
}

#[test]
fn whole_nodes_replay() {
    let first = hash(Scenario::Nodes, 21);
    assert_eq!(hash(Scenario::Nodes, 21), first);
    assert_ne!(hash(Scenario::Nodes, 22), first);
    assert_eq!(hash(Scenario::Nodes, 21), first, "running another seed in between changed the result");
    for _ in 0..2 {
        assert_eq!(hash_in_subprocess(Scenario::Nodes, 21), first);
    }
}

#[test]
fn operators_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Operators, 21), hash(Scenario::Operators, 21));
}

#[test]
fn management_replays() {
    assert_eq!(hash_in_subprocess(Scenario::Management, 21), hash(Scenario::Management, 21));
}

#[test]
fn kafka_replays() {
    assert_eq!(hash_in_subprocess(Scenario::Kafka, 21), hash(Scenario::Kafka, 21));
}

#[test]
fn bindings_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Bindings, 21), hash(Scenario::Bindings, 21));
}

#[test]
fn streams_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Streams, 21), hash(Scenario::Streams, 21));
}

#[test]
fn buckets_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Buckets, 21), hash(Scenario::Buckets, 21));
}

#[test]
fn transactions_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Transactions, 21), hash(Scenario::Transactions, 21));
}

#[test]
fn rules_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Rules, 21), hash(Scenario::Rules, 21));
}
