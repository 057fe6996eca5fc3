//! Tests what is written, when it is synced, and the order of acknowledgments.

use super::*;

#[test]
fn entries_are_readable_immediately_and_acknowledged_after_the_sync() {
    let fixture = Fixture::new(small());
    let callbacks = Arc::new(Mutex::new(Vec::new()));
    for index in 1..=3 {
        let callbacks = Arc::clone(&callbacks);
        fixture.log.append(
            entries(1, index..index + 1, 10),
            Box::new(move |result| callbacks.lock().push((index, result.is_ok()))),
        );
    }
    assert_eq!(fixture.log.state().last, Some(id(1, 3)));
    assert_eq!(fixture.log.state().synced_index, 0);
    assert_eq!(fixture.log.cached_part(2, 0).unwrap().bytes, "1/2");
    assert!(callbacks.lock().is_empty());
    fixture.run(fixture.log.synced(3)).unwrap();
    assert_eq!(*callbacks.lock(), [(1, true), (2, true), (3, true)]);
    assert_eq!(fixture.log.state().synced_index, 3);
}

#[test]
fn one_group_of_many_requests_is_one_fdatasync() {
    let fixture = Fixture::new(Options::default());
    fixture.run(fixture.log.append_synced(entries(1, 1..2, 10))).unwrap();
    fixture.executor.run_until_idle();
    let before = fixture.disk.counters();
    for index in 2..66 {
        fixture.log.append(entries(1, index..index + 1, 1024), Box::new(|result| result.unwrap()));
    }
    let vote = fixture.log.save_vote(Vote { term: 2, node: 1, committed: false });
    fixture.run(vote).unwrap();
    let after = fixture.disk.counters();
    assert_eq!((after.syncs - before.syncs, after.writes - before.writes), (1, 1));
    let amplification = (after.bytes_written - before.bytes_written) as f64 / (64.0 * 1024.0);
    assert!(amplification < 1.11, "{amplification}");
}

#[test]
fn interval_sync_acknowledges_entries_before_syncing_them() {
    let interval = std::time::Duration::from_millis(500);
    // Use a small segment, because this test recovers the log many times.
    let options = Options { sync_policy: SyncPolicy::Interval(interval), segment_bytes: 1 << 20, ..Options::default() };
    let fixture = Fixture::new(options);
    fixture.run(fixture.log.append_synced(entries(1, 1..2, 10))).unwrap();
    let before = fixture.disk.counters().syncs;
    for index in 2..12 {
        fixture.run(fixture.log.append_synced(entries(1, index..index + 1, 100))).unwrap();
    }
    let last = |disk: MemoryDisk| Fixture::on(disk, options).log.state().last;
    // The worst case of many simulated power losses.
    let power_lost = || (0..50).map(|seed| last(fixture.disk.power_loss(&Random::from_seed(seed)))).min().unwrap();
    assert_eq!(fixture.disk.counters().syncs, before);
    assert!(fixture.log.stats().unsynced_bytes > 1000);
    assert_eq!(last(fixture.disk.process_crash()), Some(id(1, 11)), "a process crash loses nothing");
    assert_eq!(power_lost(), Some(id(1, 1)), "a power loss loses the unsynced entries");

    let clock = fixture.executor.runtime().clock;
    fixture.run(clock.sleep(interval + std::time::Duration::from_millis(10)));
    assert_eq!(fixture.disk.counters().syncs, before + 1);
    assert_eq!((fixture.log.stats().unsynced_bytes, power_lost()), (0, Some(id(1, 11))));
    // Only an idle mark follows.
    fixture.run(clock.sleep(std::time::Duration::from_secs(60)));
    assert_eq!((fixture.disk.counters().syncs, fixture.log.stats().marks), (before + 1, 1));

    fixture.run(fixture.log.append_synced(entries(1, 12..13, 100))).unwrap();
    fixture.run(fixture.log.save_vote(Vote { term: 2, node: 1, committed: false })).unwrap();
    assert_eq!(power_lost(), Some(id(1, 12)), "a vote also syncs the entries before it");
    fixture.run(fixture.log.append_synced(entries(2, 13..14, 100))).unwrap();
    fixture.run(fixture.log.close()).unwrap();
    assert_eq!(power_lost(), Some(id(2, 13)), "closing the log syncs it");
}

#[test]
fn many_unsynced_bytes_trigger_an_early_sync() {
    let interval = std::time::Duration::from_secs(3600);
    let fixture = Fixture::new(Options {
        sync_policy: SyncPolicy::Interval(interval),
        segment_bytes: 32 << 20,
        ..Options::default()
    });
    for index in 1..16 {
        fixture.run(fixture.log.append_synced(entries(1, index..index + 1, 1 << 20))).unwrap();
    }
    fixture.executor.run_until_idle();
    assert!(fixture.log.stats().unsynced_bytes < 8 << 20, "{}", fixture.log.stats().unsynced_bytes);
}

#[test]
fn an_idle_log_writes_one_mark_and_then_nothing() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..2, 10))).unwrap();
    let groups = fixture.log.stats().groups;
    let clock = fixture.executor.runtime().clock;
    fixture.run(clock.sleep(std::time::Duration::from_millis(150)));
    let stats = fixture.log.stats();
    assert_eq!((stats.groups, stats.marks), (groups + 1, 1));
    let counters = fixture.disk.counters();
    fixture.run(clock.sleep(std::time::Duration::from_secs(10)));
    assert_eq!(fixture.disk.counters(), counters, "an idle log does no disk I/O");
}

#[test]
fn non_contiguous_entries_are_rejected() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..3, 10))).unwrap();
    for bad in [entries(1, 4..5, 1), entries(1, 2..3, 1)] {
        assert!(matches!(fixture.run(fixture.log.append_synced(bad)), Err(Error::Rejected { .. })));
    }
    let mut gap = entries(1, 3..4, 1);
    gap.extend(entries(1, 5..6, 1));
    assert!(fixture.run(fixture.log.append_synced(gap)).is_err());
    assert_eq!(fixture.log.state().last, Some(id(1, 2)));
}

#[test]
fn hard_state_survives_a_restart() {
    let fixture = Fixture::new(small());
    let vote = Vote { term: 4, node: 2, committed: true };
    fixture
        .run(async {
            fixture.log.save_node_id(77).await?;
            fixture.log.save_vote(vote).await?;
            fixture.log.append_synced(entries(4, 1..6, 10)).await?;
            fixture.log.save_committed(id(4, 4));
            fixture.log.save_snapshot_pointer(id(4, 3), "three").await?;
            fixture.log.purge(id(4, 2)).await
        })
        .unwrap();
    let before = fixture.log.state();
    let after = fixture.restart(small()).log.state();
    assert_eq!(after, before);
    assert_eq!((after.node_id, after.vote, after.committed), (Some(77), vote, Some(id(4, 4))));
    assert_eq!((after.snapshot, after.purged), (Some((id(4, 3), "three".to_owned())), Some(id(4, 2))));
}

#[test]
fn committed_is_never_ahead_of_the_entries_on_disk() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..2, 10))).unwrap();
    fixture.log.append(entries(1, 2..6, 900), Box::new(|result| result.unwrap()));
    fixture.log.save_committed(id(1, 5));
    fixture.run(fixture.log.synced(3)).unwrap();
    let crashed = Fixture::on(fixture.disk.process_crash(), small());
    let state = crashed.log.state();
    assert!(state.committed <= state.last, "{state:?}");
    fixture.run(fixture.log.synced(5)).unwrap();
    fixture.run(fixture.log.save_vote(Vote::default())).unwrap();
    assert_eq!(fixture.restart(small()).log.state().committed, Some(id(1, 5)));
}

#[test]
fn a_truncation_is_a_frame_and_later_frames_win() {
    let mut fixture = Fixture::new(small());
    let mut previous_bytes = 0;
    fixture.run(fixture.log.append_synced(entries(1, 1..8, 100))).unwrap();
    for term in 2..12 {
        fixture.run(fixture.log.truncate_after(Some(id(1, 3)))).unwrap();
        assert_eq!(fixture.log.state().last, Some(id(1, 3)));
        assert!(fixture.run(fixture.log.entries(4, 5, 1)).is_err());
        fixture.run(fixture.log.append_synced(entries(term, 4..8, 100))).unwrap();
        let bytes: u64 = fixture.log.segments().iter().map(|segment| segment.bytes).sum();
        assert!(bytes > previous_bytes, "no file is shortened");
        previous_bytes = bytes;
        let mut expected = entries(1, 1..4, 100);
        expected.extend(entries(term, 4..8, 100));
        assert_eq!(fixture.run(fixture.log.all()).unwrap(), expected);
        fixture = fixture.restart(small());
        assert_eq!(fixture.run(fixture.log.all()).unwrap(), expected);
        // Also read from the files: nothing is cached after the restart.
        assert_eq!(fixture.run(fixture.log.read_part(5, 0)).unwrap().bytes, format!("{term}/5"));
    }
    assert!(fixture.log.segments().len() > 3);
    fixture.run(fixture.log.truncate_after(None)).unwrap();
    assert_eq!(fixture.restart(small()).log.state().last, None);
}

#[test]
fn a_truncation_that_overtakes_a_write_leaves_no_old_entry() {
    let fixture = Fixture::new(small());
    fixture.log.append(entries(1, 1..9, 100), Box::new(|result| result.unwrap()));
    let truncated = fixture.log.truncate_after(Some(id(1, 4)));
    fixture.run(truncated).unwrap();
    fixture.run(fixture.log.synced(4)).unwrap();
    fixture.run(fixture.log.append_synced(entries(2, 5..7, 100))).unwrap();
    fixture.run(fixture.log.synced(6)).unwrap();
    fixture.log.applied(6);
    let mut expected = entries(1, 1..5, 100);
    expected.extend(entries(2, 5..7, 100));
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), expected);
    assert_eq!(
        fixture.run(fixture.log.read_part(7, 0)).unwrap_err().to_string(),
        "part 0 of entry 7 is not stored on this node"
    );
    let fixture = fixture.restart(small());
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), expected);
}

#[test]
fn the_log_continues_after_a_purge_beyond_its_end() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..6, 50))).unwrap();
    fixture.run(fixture.log.purge(id(3, 100))).unwrap();
    assert_eq!(fixture.log.state().last, Some(id(3, 100)));
    fixture.run(fixture.log.synced(100)).unwrap();
    fixture.run(fixture.log.append_synced(entries(3, 101..104, 50))).unwrap();
    let fixture = fixture.restart(small());
    assert_eq!(fixture.run(fixture.log.all()).unwrap(), entries(3, 101..104, 50));
    // Parts of purged entries are still readable; those of entries that were never stored are not.
    assert_eq!(fixture.run(fixture.log.read_part(5, 0)).unwrap().bytes, "1/5");
    assert!(!fixture.has_part(50, 0) && fixture.has_part(5, 0) && fixture.has_part(102, 1));
    assert!(matches!(fixture.run(fixture.log.read_part(50, 0)), Err(Error::NotFound { entry: 50, part: 0 })));
}

#[test]
fn an_entry_at_index_zero_is_handled_normally() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 0..2, 10))).unwrap();
    fixture.run(fixture.log.synced(1)).unwrap();
    fixture.run(fixture.log.truncate_after(Some(id(1, 0)))).unwrap();
    let fixture = fixture.restart(small());
    assert_eq!(fixture.log.state().last, Some(id(1, 0)));
    assert_eq!(fixture.run(fixture.log.entries(0, 1, 10)).unwrap(), entries(1, 0..1, 10));
}

#[test]
fn closing_or_dropping_the_log_stops_all_tasks() {
    let fixture = Fixture::new(small());
    fixture.run(fixture.log.append_synced(entries(1, 1..2, 10))).unwrap();
    fixture.run(fixture.log.close()).unwrap();
    fixture.executor.run_until_idle();
    assert_eq!(fixture.executor.tasks(), 0);
    assert_eq!(fixture.log.stats().marks, 1);
    assert!(matches!(fixture.run(fixture.log.save_vote(Vote::default())), Err(Error::Closed)));
    fixture.run(fixture.log.close()).unwrap();
    let Fixture { executor: world, log, .. } = Fixture::new(small());
    drop(log);
    world.run_until_idle();
    assert_eq!(world.tasks(), 0);
}
