//! How far the mirrors are: `status`, and waiting for the copy.

use std::time::Duration;

use kubemq_cli::output::{self, Failure, Format, Progress};
use kubemq_drivers::inspect::Extent;
use serde::Serialize;

use super::Scope;
use super::migration::{Ends, Migration};
use super::selection::{Names, listed};
use super::source::{Extents, Source};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize)]
struct TopicStatus<'a> {
    topic: &'a str,
    partitions: usize,
    /// How many offsets the source holds, including gaps.
    offsets: i64,
    /// How many of them are not copied yet.
    lag: i64,
    state: &'static str,
    problem: Option<String>,
}

impl<'a> TopicStatus<'a> {
    fn new(topic: &'a str, source: &Extents, mirrors: &Ends) -> Self {
        let extents = source.get(topic).map(Vec::as_slice).unwrap_or_default();
        let ends = mirrors.get(topic).map(Vec::as_slice).unwrap_or_default();
        let pairs = || extents.iter().zip(ends.iter().copied().chain(std::iter::repeat(0)));

        let problem = problem(extents, ends);
        let state = if problem.is_some() {
            "stuck"
        } else if pairs().any(|(extent, end)| end < extent.stable) {
            "copying"
        } else if pairs().any(|(extent, end)| end < extent.end) {
            "open transaction"
        } else {
            "caught up"
        };

        let offsets = extents.iter().map(|extent| extent.end - extent.start).sum();
        let lag = pairs().map(|(extent, end)| (extent.end - end.max(extent.start)).max(0)).sum();
        Self { topic, partitions: extents.len(), offsets, lag, state, problem }
    }

    fn with_report(mut self, migration: &Migration<'_>) -> Self {
        if self.problem.is_none() && migration.stuck_topics.contains(self.topic) {
            self.state = "stuck";
            self.problem = Some("its binding cannot copy it".to_owned());
        }
        if self.state == "caught up" && migration.pending_topics.contains(self.topic) {
            self.state = "comparing keys";
        }
        self
    }

    fn row(&self) -> Vec<String> {
        let percent = if self.offsets > 0 { (self.offsets - self.lag).saturating_mul(100) / self.offsets } else { 100 };

        vec![
            self.topic.to_owned(),
            self.partitions.to_string(),
            format!("{percent}%"),
            self.lag.to_string(),
            self.state.to_owned(),
        ]
    }
}

/// Returns why waiting would not make a mirror equal to its source.
fn problem(extents: &[Extent], ends: &[i64]) -> Option<String> {
    let text = if ends.is_empty() {
        "it is not a mirror here; repeat `cutover` if that was interrupted, or `start` if the topic was deleted"
    } else if extents.is_empty() {
        "the source does not list it; if it was deleted there, run `cutover --without-source` with this --topic"
    } else if extents.len() > ends.len() {
        "it has more partitions at the source; repeat `start` to add them"
    } else {
        return divergence(extents, ends);
    };
    Some(text.to_owned())
}

/// Reports a mirror that has more than its source. Its ends must have been read before the source's.
pub(super) fn divergence(extents: &[Extent], ends: &[i64]) -> Option<String> {
    let is_ahead = ends.len() > extents.len() || extents.iter().zip(ends).any(|(extent, end)| *end > extent.end);
    let text =
        "the mirror is ahead of the source, which was recreated or lost records; delete it here to copy it again";

    is_ahead.then(|| text.to_owned())
}

/// Fails if one of the topics is stuck.
pub(super) fn check(topics: &Names, source: &Extents, mirrors: &Ends) -> Result<(), Failure> {
    let mut problems = Vec::new();
    for topic in topics {
        problems.extend(TopicStatus::new(topic, source, mirrors).problem.map(|problem| format!("{topic}: {problem}")));
    }

    if problems.is_empty() { Ok(()) } else { Err(Failure::Failed(problems.join("\n  "))) }
}

/// Returns why a topic is stuck, by its offsets or according to its binding.
pub(super) fn stuck_reason(migration: &Migration<'_>, topic: &str, source: &Extents) -> Option<String> {
    TopicStatus::new(topic, source, &migration.mirrors).with_report(migration).problem
}

pub(super) async fn status(migration: &Migration<'_>, scope: &Scope, must_wait: bool) -> Result<(), Failure> {
    let topics = migration.select(&scope.topics)?;
    let source = Source::connect(migration, &scope.source).await?;
    if must_wait {
        let extents = source.extents(&topics).await?;
        check(&topics, &extents, &migration.mirrors)?;
        wait_for_copy(migration, &extents, scope.timeout).await?;
    }

    let migration = migration.reload().await?;
    let extents = source.extents(&topics).await?;
    let statuses =
        topics.iter().map(|topic| TopicStatus::new(topic, &extents, &migration.mirrors).with_report(&migration));
    if migration.broker.output() == Format::Json {
        for status in statuses {
            output::json(&status)?;
        }
    } else {
        let rows: Vec<Vec<String>> = statuses.map(|status| status.row()).collect();
        output::table(&["TOPIC", "PARTITIONS", "COPIED", "LAG", "STATE"], &rows)?;
    }

    warn_of_bindings(&migration);
    check(&topics, &extents, &migration.mirrors)?;
    if must_wait || migration.remarks().is_empty() {
        return Ok(());
    }
    Err(Failure::Failed("a binding is not running, or reports a problem".into()))
}

pub(super) fn warn_of_bindings(migration: &Migration<'_>) {
    output::warn_of(migration.remarks());
}

/// Waits until the mirrors have reached the stable offsets of `goals` and have no problem, and returns their ends.
pub(super) async fn wait_for_copy(
    migration: &Migration<'_>,
    goals: &Extents,
    timeout: Duration,
) -> Result<Ends, Failure> {
    let pending = |now: &Migration<'_>| {
        let unchecked = now.unchecked_topics();
        let mut behind = Names::new();
        let mut lag = 0;
        for (topic, extents) in goals {
            if now.stuck_topics.contains(topic) {
                return Some(format!("{topic} is stuck"));
            }
            if now.pending_topics.contains(topic) {
                return Some(format!("the keys of {topic} are being compared with the source"));
            }
            if unchecked.contains(topic) {
                return Some(format!("{topic} is not being copied"));
            }

            for (partition, goal) in extents.iter().enumerate() {
                let end = now.mirrors.get(topic).and_then(|ends| ends.get(partition)).copied().unwrap_or(0);
                if end < goal.stable {
                    lag += (goal.stable - end.max(goal.start)).max(0);
                    behind.insert(topic.clone());
                }
            }
        }

        (!behind.is_empty()).then(|| format!("the copy has a lag of {lag} in {}", listed(&behind)))
    };

    let topics: Names = goals.keys().cloned().collect();
    wait(migration, timeout, &|now| now.reject_stuck(&topics).map(|()| pending(now))).await
}

/// Names what there is to wait for, or fails if waiting would not help.
type Pending<'a> = dyn Fn(&Migration<'_>) -> Result<Option<String>, Failure> + 'a;

/// Polls the cluster, also through a failover, until `pending` names nothing to wait for. Returns the mirrors' ends.
pub(super) async fn wait(migration: &Migration<'_>, timeout: Duration, pending: &Pending<'_>) -> Result<Ends, Failure> {
    let clock = &migration.broker.runtime().clock;
    let deadline = clock.now() + timeout;
    let mut line = Progress::default();

    loop {
        let reason = match migration.reload().await {
            Ok(now) => match pending(&now)? {
                Some(reason) => [vec![reason], now.remarks()].concat().join("; "),
                None => return Ok(now.mirrors),
            },
            Err(failure) => failure.to_string(),
        };
        if clock.now() >= deadline {
            return Err(Failure::Failed(format!("timed out after {} s: {reason}", timeout.as_secs())));
        }

        line.show(format_args!("waiting: {reason}"));
        clock.sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_counts_from_the_start_of_the_source_and_the_state_says_why() {
        let source = Extents::from([("t".to_owned(), vec![Extent { start: 100, stable: 108, end: 110 }])]);

        for (ends, lag, state) in [
            (vec![0], 10, "copying"),
            (vec![108], 2, "open transaction"),
            (vec![110], 0, "caught up"),
            (vec![111], 0, "stuck"),
            (vec![110, 0], 0, "stuck"),
            (vec![], 10, "stuck"),
        ] {
            let status = TopicStatus::new("t", &source, &Ends::from([("t".to_owned(), ends)]));
            assert_eq!((status.lag, status.state), (lag, state));
        }
    }
}
