//! The simulation's checks detect each planted bug.

use crate::nodes_scenario::rules;
use crate::run::{PlantedBug, RunConfig, Scenario};
use crate::runner::run_on_new_thread;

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

/// Returns whether some seed fails with one of these words. A bug can have several symptoms, so others do not end the search.
fn transactions_fail_with(planted_bug: PlantedBug, words: &[&str], seconds: u64) -> bool {
    (1..=30).any(|seed| {
        let config = RunConfig { planted_bug, ..RunConfig::new(Scenario::Transactions, seed, seconds) };
        failure_of(config).is_some_and(|reason| words.iter().any(|word| reason.contains(word)))
    })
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
fn a_break_of_each_amqp_invariant_is_detected() {
    for (planted_bug, words) in [
        (PlantedBug::EarlyReceipt, "was confirmed, and is lost"),
        (PlantedBug::RepeatedPublish, "is stored twice or out of order"),
        (PlantedBug::EarlyResponse, "after its ack was committed"),
        (PlantedBug::UnmarkedRedelivery, "is not marked as redelivered"),
        (PlantedBug::DroppedDeadLetter, "was never acknowledged, and is in no queue"),
        (PlantedBug::InheritedBinding, "of an earlier queue"),
    ] {
        let (seed, reason) = first_failure(planted_bug, Scenario::Amqp, 5, 5).unwrap();
        assert!(reason.contains(words), "{planted_bug}, {seed}: {reason}");
    }
}

#[test]
fn a_dead_letter_in_a_partial_outage_is_detected() {
    let config =
        |seed| RunConfig { planted_bug: PlantedBug::BlamedOutage, ..RunConfig::new(Scenario::Bindings, seed, 30) };

    let reason = (1..=10).find_map(|seed| failure_of(config(seed))).unwrap();
    assert!(reason.contains("are dead letters") || reason.contains("overtook"), "{reason}");
}

#[test]
fn a_binding_without_its_fence_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::NoFence, Scenario::Bindings, 40, 30).unwrap();
    assert!(reason.contains("ends with an old value") || reason.contains("overtook"), "{seed}: {reason}");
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

#[test]
fn a_lost_copy_that_becomes_a_gap_is_detected() {
    let (seed, reason) = first_failure(PlantedBug::UnchainedCopy, Scenario::Mirrors, 5, 5).unwrap();
    assert!(reason.contains("differs from its source"), "{seed}: {reason}");
}

#[test]
fn every_planted_bug_of_the_rules_scenario_is_detected() {
    assert_named_bugs_are_detected(Scenario::Rules);
}

#[test]
fn every_planted_bug_of_the_jobs_scenario_is_detected() {
    assert_named_bugs_are_detected(Scenario::Jobs);
}

fn assert_named_bugs_are_detected(scenario: Scenario) {
    let missed = rules::planted_bugs(scenario).filter_map(|(name, words)| {
        let failure = first_failure(PlantedBug::Named(name), scenario, 24, 15);
        failure.as_ref().is_none_or(|(_, reason)| !reason.contains(words)).then_some((name, failure))
    });
    assert_eq!(missed.collect::<Vec<_>>(), []);
}
