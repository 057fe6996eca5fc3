//! A seed gives the same run when repeated, after another seed, and in another process. Planted bugs are detected.

use std::process::Command;

use crate::nodes_scenario::rules;
use crate::run::{PlantedBug, RunConfig, Scenario};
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

/// Returns the first failing seed from 1 to `seeds`, and the reason.
fn first_failure(planted_bug: PlantedBug, scenario: Scenario, seeds: u64, seconds: u64) -> Option<(u64, String)> {
    (1..=seeds).find_map(|seed| {
        let config = RunConfig { planted_bug, ..RunConfig::new(scenario, seed, seconds) };
        failure_of(config).map(|reason| (seed, reason))
    })
}

fn failure_of(config: RunConfig) -> Option<String> {
    let report = run_on_new_thread(&config).unwrap();
    report.failure.map(|failure| failure.reason)
}

#[test]
fn ack_before_sync_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::AckBeforeSync, Scenario::Raft, 20, 20).unwrap();
    // The log itself may detect that synced data is missing.
    assert!(
        ["corrupt", "lost", "back", "differ", "conflicting content"].iter().any(|word| reason.contains(word)),
        "{seed}: {reason}"
    );
}

#[test]
fn hash_map_order_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::HashOrder, Scenario::Raft, 5, 5).unwrap();
    assert!(reason.contains("differ"), "{seed}: {reason}");
}

#[test]
fn offset_saved_before_delivery_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::EarlyOffset, Scenario::Nodes, 10, 20).unwrap();
    assert!(reason.contains("the saved offset of") || reason.contains("has a gap after"), "{seed}: {reason}");
}

#[test]
fn get_overtaking_earlier_settlements_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::EarlyResponse, Scenario::Nodes, 5, 20).unwrap();
    // The settlement that the client considered done was dropped, or a broken connection counted a receive instead.
    assert!(reason.contains("can only be") || reason.contains("was observed with count"), "{seed}: {reason}");
}

#[test]
fn publish_acknowledged_before_sync_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::EarlyReceipt, Scenario::Nodes, 5, 20).unwrap();
    assert!(reason.contains("is lost"), "{seed}: {reason}");
}

#[test]
fn discarding_the_messages_of_a_standalone_node_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::JoinDiscards, Scenario::Operators, 1, 1).unwrap();
    assert!(reason.contains("is lost"), "{seed}: {reason}");
}

#[test]
fn management_replays() {
    assert_eq!(hash_in_subprocess(Scenario::Management, 21), hash(Scenario::Management, 21));
}

#[test]
fn miscounted_jobs_undone_resets_missing_records_and_wrong_ticks_are_detected() {
    for (planted_bug, words) in [
        (PlantedBug::UncountedStep, &["is lost", "the count is wrong"][..]),
        (PlantedBug::LateCommit, &["was not delivered again"]),
        (PlantedBug::UnrecordedReset, &["has 0 audit records"]),
        (PlantedBug::UnsavedTick, &["stored twice"]),
        (PlantedBug::SkippedTick, &["the ticks after the faults"]),
    ] {
        let (seed, reason) = first_failure(planted_bug, Scenario::Management, 5, 5).unwrap();
        assert!(words.iter().any(|word| reason.contains(word)), "{planted_bug}, {seed}: {reason}");
    }
}

#[test]
fn kafka_replays() {
    assert_eq!(hash_in_subprocess(Scenario::Kafka, 21), hash(Scenario::Kafka, 21));
}

#[test]
fn repeated_batches_and_undone_commits_are_detected() {
    for (planted_bug, words) in [
        (PlantedBug::UnnumberedRetry, "is stored twice"),
        (PlantedBug::UnfencedCommit, "undoes the acknowledged commit"),
    ] {
        let (seed, reason) = first_failure(planted_bug, Scenario::Kafka, 5, 5).unwrap();
        assert!(reason.contains(words), "{planted_bug}, {seed}: {reason}");
    }
}

#[test]
fn bindings_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Bindings, 21), hash(Scenario::Bindings, 21));
}

#[test]
fn a_lookahead_in_a_partial_outage_is_detected() {
    let config =
        |seed| RunConfig { planted_bug: PlantedBug::Lookahead, ..RunConfig::new(Scenario::Bindings, seed, 30) };
    let mut seeds = (1..=30).filter(|seed| crate::nodes_scenario::bindings::waits(*seed));

    let reason = seeds.find_map(|seed| failure_of(config(seed))).unwrap();
    assert!(reason.contains("are dead letters") || reason.contains("overtook"), "{reason}");
}

#[test]
fn a_binding_without_its_fence_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::NoFence, Scenario::Bindings, 40, 30).unwrap();
    assert!(reason.contains("ends with an old value") || reason.contains("overtook"), "{seed}: {reason}");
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
fn an_unread_upload_a_broken_backup_and_a_second_owner_are_detected() {
    for (planted_bug, words) in [
        (PlantedBug::UnreadUpload, "was not read back"),
        (PlantedBug::IgnoredBackups, "which is gone"),
        (PlantedBug::SecondOwner, "does not own the bucket"),
    ] {
        let (seed, reason) = first_failure(planted_bug, Scenario::Buckets, 3, 5).unwrap();
        assert!(reason.contains(words), "{planted_bug}, {seed}: {reason}");
    }
}

#[test]
fn transactions_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Transactions, 21), hash(Scenario::Transactions, 21));
}

#[test]
fn aborted_reads_lost_writes_and_torn_transactions_are_detected() {
    for (planted_bug, words) in [
        (PlantedBug::VisibleAbort, "aborted read"),
        (PlantedBug::DroppedCommit, "lost write"),
        (PlantedBug::SplitTransaction, "torn transaction"),
        (PlantedBug::EarlyGroupOffset, "torn transaction: the offset"),
    ] {
        assert!(transactions_fail_with(planted_bug, &[words], 4), "{planted_bug}");
    }
}

#[test]
fn a_delayed_request_that_ends_the_next_transaction_is_detected() {
    assert!(transactions_fail_with(PlantedBug::UnguardedEnd, &["aborted read", "lost write", "torn transaction"], 4));
}

#[test]
fn a_consumer_that_ignores_a_pending_offset_is_detected() {
    assert!(transactions_fail_with(PlantedBug::IgnoredPendingOffset, &["the output has 2 copies"], 10));
}

/// Returns whether some seed fails with one of these words. A bug can have several symptoms, so others do not end the search.
fn transactions_fail_with(planted_bug: PlantedBug, words: &[&str], seconds: u64) -> bool {
    (1..=30).any(|seed| {
        let config = RunConfig { planted_bug, ..RunConfig::new(Scenario::Transactions, seed, seconds) };
        failure_of(config).is_some_and(|reason| words.iter().any(|word| reason.contains(word)))
    })
}

#[test]
fn a_lost_copy_that_becomes_a_gap_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::UnchainedCopy, Scenario::Mirrors, 5, 5).unwrap();
    assert!(reason.contains("differs from its source"), "{seed}: {reason}");
}

#[test]
fn rules_replay() {
    assert_eq!(hash_in_subprocess(Scenario::Rules, 21), hash(Scenario::Rules, 21));
}

#[test]
fn every_planted_bug_of_the_rules_scenario_is_detected() {
    let missed = rules::planted_bugs().filter_map(|(name, words)| {
        let failure = first_failure(PlantedBug::Named(name), Scenario::Rules, 24, 15);
        failure.as_ref().is_none_or(|(_, reason)| !reason.contains(words)).then_some((name, failure))
    });
    assert_eq!(missed.collect::<Vec<_>>(), []);
}
