//! Stress tests (`kubemq-bench push`): how a broker behaves far beyond normal load, under a memory limit.
//!
//! Start reading in [`fixture`], which runs a new broker in a [`cgroup`] that kills it above the limit, and in [`row`],
//! which reports a test's result. The other modules contain the tests by subject. A failed test also gets a row, which
//! shows the failure.

mod backlog;
mod cgroup;
mod delayed;
mod fairness;
mod fixture;
mod full_disk;
mod latency;
mod many;
mod reclaim;
mod row;
mod soak;
mod subscribers;
mod traffic;
mod upload;

use std::time::Duration;

use anyhow::bail;
use futures_util::future::LocalBoxFuture;
use kubemq_cli::output;
use kubemq_runtime::Runtime;

pub(crate) use fixture::Plan;
use fixture::{Fixture, MIB};

use crate::{machine, results};

/// One stress test.
struct StressTest {
    name: &'static str,
    description: &'static str,
    /// The memory limit in MiB. The broker is killed above it.
    memory_limit_mib: u64,
    /// The broker's settings, as `key=value`.
    settings: &'static [&'static str],
    run: for<'a> fn(&'a mut Fixture) -> LocalBoxFuture<'a, anyhow::Result<()>>,
}

/// The index's memory limit in the tests that fill it.
const INDEX_LIMIT: &str = "limits.index=256MiB";

/// Allows delays of up to one day.
const MAX_DELAY: &str = "queue.maxDelaySeconds=86400";

/// Retention that removes stored events after three minutes of the soak test.
const RETENTION: &str = "store.maxMessages=5000";

/// All stress tests, in the order of the results.
const STRESS_TESTS: [StressTest; 19] = [
    StressTest {
        name: "backlog-in-batches",
        description: "a backlog of 100 M messages of 100 B in one channel, sent in batches",
        memory_limit_mib: 512,
        settings: &[INDEX_LIMIT],
        run: |fixture| Box::pin(backlog::in_batches(fixture)),
    },
    StressTest {
        name: "backlog-one-by-one",
        description: "10 M messages of 100 B, sent one by one to 1,000 channels",
        memory_limit_mib: 512,
        settings: &[INDEX_LIMIT],
        run: |fixture| Box::pin(backlog::one_by_one(fixture)),
    },
    StressTest {
        name: "delayed-over-a-day",
        description: "10 M delayed messages that become due over a day",
        memory_limit_mib: 512,
        settings: &[INDEX_LIMIT, MAX_DELAY],
        run: |fixture| Box::pin(delayed::over_a_day(fixture)),
    },
    StressTest {
        name: "delayed-at-once",
        description: "10 M delayed messages that become due at the same time",
        memory_limit_mib: 768,
        settings: &[INDEX_LIMIT, MAX_DELAY],
        run: |fixture| Box::pin(delayed::at_once(fixture)),
    },
    StressTest {
        name: "channels",
        description: "100,000 channels with 10 messages each",
        memory_limit_mib: 512,
        settings: &[INDEX_LIMIT],
        run: |fixture| Box::pin(many::channels(fixture)),
    },
    StressTest {
        name: "connections",
        description: "20,000 connections with a subscription each",
        memory_limit_mib: 1536,
        settings: &[],
        run: |fixture| Box::pin(many::connections(fixture)),
    },
    StressTest {
        name: "idle-streams",
        description: "5,000 streams with a waiting consumer each",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(many::idle_streams(fixture)),
    },
    StressTest {
        name: "stalled-readers",
        description: "100 stalled subscribers next to active ones",
        memory_limit_mib: 768,
        settings: &[],
        run: |fixture| Box::pin(subscribers::stalled(fixture)),
    },
    StressTest {
        name: "uploads",
        description: "64 concurrent uploads of 100 MB",
        memory_limit_mib: subscribers::MEMORY_BUDGET / MIB,
        settings: &[],
        run: |fixture| Box::pin(subscribers::uploads(fixture)),
    },
    StressTest {
        name: "in-and-out",
        description: "one million messages are sent and consumed; the disk space is reclaimed",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(reclaim::in_and_out(fixture)),
    },
    StressTest {
        name: "one-in-each-segment",
        description: "one unsettled message per segment does not pin the segments",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(reclaim::one_in_each_segment(fixture)),
    },
    StressTest {
        name: "unread-beside-busy",
        description: "an unread channel does not pin the settled messages of a busy one",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(reclaim::unread_beside_busy(fixture)),
    },
    StressTest {
        name: "disk-filled-by-another",
        description: "another file fills the disk and is removed: sends are rejected and resume, nothing is lost; needs root",
        // The disk is a tmpfs, so the broker's writes count against its memory limit.
        memory_limit_mib: 1024,
        settings: &[],
        run: |fixture| Box::pin(full_disk::filled_externally(fixture)),
    },
    StressTest {
        name: "noisy-neighbour",
        description: "100 messages per second next to a channel saturated with 64 KiB bodies",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(fairness::noisy(fixture)),
    },
    StressTest {
        name: "drain-while-publishing",
        description: "10 M messages are drained while 100,000 others per second are published",
        memory_limit_mib: 512,
        settings: &[INDEX_LIMIT],
        run: |fixture| Box::pin(fairness::drain_while_publishing(fixture)),
    },
    StressTest {
        name: "against-one-channel",
        description: "10,000 channels compared with one: throughput, fdatasync rate, messages per fdatasync",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(many::against_one_channel(fixture)),
    },
    StressTest {
        name: "restart-1-gib",
        description: "kill and restart with a backlog of 1 GiB",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(backlog::restart_with_1_gib(fixture)),
    },
    StressTest {
        name: "restart-10-gib",
        description: "kill and restart with a backlog of 10 GiB",
        memory_limit_mib: 512,
        settings: &[],
        run: |fixture| Box::pin(backlog::restart_with_10_gib(fixture)),
    },
    StressTest {
        name: "soak",
        description: "all five patterns for --minutes",
        memory_limit_mib: 512,
        settings: &[RETENTION],
        run: |fixture| Box::pin(soak::all_patterns(fixture)),
    },
];

/// Timeout for one stress test, whatever its size.
const TEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// Prints the names and descriptions of all stress tests.
///
/// # Errors
///
/// Fails if standard output is closed.
pub(crate) fn list() -> anyhow::Result<()> {
    let rows: Vec<_> =
        STRESS_TESTS.iter().map(|test| vec![test.name.to_owned(), test.description.to_owned()]).collect();
    output::table(&["NAME", "DESCRIPTION"], &rows)?;
    Ok(())
}

/// Runs the named stress tests, or all if `names` is empty, and saves their rows in the results file if `write` is set.
/// Returns whether all of them met their requirements.
///
/// # Errors
///
/// Fails if a name is unknown or a broker does not start.
pub(crate) async fn run(names: &[String], plan: &Plan, write: bool, runtime: &Runtime) -> anyhow::Result<bool> {
    if let Some(unknown) = names.iter().find(|name| STRESS_TESTS.iter().all(|test| test.name != **name)) {
        bail!("unknown stress test {unknown:?}: `push --list` lists them");
    }
    let mut all_passed = true;
    for test in STRESS_TESTS.iter().filter(|test| names.is_empty() || names.iter().any(|name| name == test.name)) {
        output::note(format_args!("{}: {}", test.name, test.description));
        let conditions = machine::conditions(&plan.directory, &plan.broker);
        let mut fixture = Fixture::open(test.name, test.memory_limit_mib * MIB, test.settings, plan, runtime)?;
        let timeout = TEST_TIMEOUT + plan.soak;
        let result = match runtime.clock.timeout(timeout, (test.run)(&mut fixture)).await {
            Ok(result) => result,
            Err(_) => Err(anyhow::anyhow!("timed out after {timeout:?}")),
        };
        let row = fixture.finish(result);
        all_passed &= row.passed();
        let line = row.line();
        output::line(&line)?;
        if write {
            let names: Vec<_> = STRESS_TESTS.iter().map(|test| test.name).collect();
            let old = results::section(row::HEADING)?;
            results::save(&row::section(&conditions, &old, &[(test.name, line)], &names))?;
        }
    }
    Ok(all_passed)
}
