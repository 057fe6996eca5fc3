//! `cutover`: ends the mirrors. That cannot be undone, so everything that can be checked is checked first.
//!
//! A topic leaves its binding last. Until then, a repeated command still finds it and its source.

use std::time::Duration;

use kubemq_api::{Channel, Mirror};
use kubemq_cli::management::{Method, encode};
use kubemq_cli::output::{self, Failure};
use kubemq_drivers::inspect::Extent;
use serde_json::json;

use super::migration::{Ends, Migration};
use super::offsets::{self, GroupResult};
use super::selection::{Names, listed};
use super::source::{Extents, Source};
use super::{Scope, progress};

pub(super) struct Options {
    pub(super) quiet_period: Duration,
    pub(super) has_source: bool,
    pub(super) is_confirmed: bool,
}

pub(super) async fn run(migration: &Migration<'_>, scope: &Scope, options: Options) -> Result<(), Failure> {
    let bound = migration.topics();
    if !bound.iter().chain(migration.mirrors.keys()).any(|topic| scope.topics.selects(topic)) {
        // A repeated cutover succeeds, but a mistyped one must not.
        scope.topics.select(local_topics(migration).await?, "this cluster")?;

        output::note(format_args!("No selected topic is a mirror, so there is nothing to cut over."));
        return Ok(());
    }

    let selected = migration.select(&scope.topics)?;
    if !options.has_source {
        scope.topics.check_exclusions(&local_topics(migration).await?)?;
    }

    let mirrors = migration.mirrors_among(&selected);
    let loss = if options.has_source { "" } else { " Records and offsets that were not copied will be missing." };
    progress::warn_of_bindings(migration);
    output::announce(
        &format!("This will end the copy of {} for good.{loss}", listed(&selected)),
        options.is_confirmed,
    )?;

    // The dry run shows that the caller may also take the last step.
    let remaining: Names = bound.difference(&selected).cloned().collect();
    let properties = migration.properties();
    Box::pin(migration.bind(&remaining, &properties, true)).await?;

    let mut drained = None;
    if options.has_source && !mirrors.is_empty() {
        let result = Box::pin(drain(migration, scope, &mirrors, options.quiet_period)).await;
        drained = Some(result.inspect_err(|_| output::note(format_args!("No mirror was ended.")))?);
    }

    let unfinished = |error: Failure| Failure::Failed(format!("the cutover is incomplete, so repeat it: {error}"));
    let ended = Box::pin(end(migration, &mirrors, options.has_source)).await.map_err(unfinished)?;
    Box::pin(migration.bind(&remaining, &properties, false)).await.map_err(unfinished)?;

    let format = migration.broker.output();
    if let Some(drained) = drained {
        drained.check_still_idle(&mirrors).await?;
        offsets::print(&drained.groups, format)?;
    }
    for Mirror { topic, end_offsets, .. } in &ended {
        let result = json!({"topic": topic, "endOffsets": end_offsets});
        output::result(format, &result, format_args!("topic {topic}: open to producers"))?;
    }
    Ok(())
}

/// A source whose records and offsets are all copied.
struct Drained {
    source: Source,
    extents: Extents,
    groups: Vec<GroupResult>,
}

impl Drained {
    /// Reports records that arrived after the last check. The command cannot lock producers out of the source.
    async fn check_still_idle(&self, topics: &Names) -> Result<(), Failure> {
        let now = self.source.extents(topics).await.map_err(|error| {
            Failure::Failed(format!("the cutover is done, but the last check for late records failed: {error}"))
        })?;

        let late = changed(&self.extents, &now);
        if late.is_empty() {
            return Ok(());
        }

        for topic in &late {
            output::note(format_args!("{topic} was complete up to the offsets {:?}", ends(&self.extents[topic])));
        }
        Err(Failure::Failed(format!(
            "the cutover is done, but the source got late records in {}, which may be missing here; stop their \
             producers, and send those records again",
            listed(&late)
        )))
    }
}

/// Checks that nothing uses the topics at the source, waits for the copy, and copies the groups' offsets.
async fn drain(
    migration: &Migration<'_>,
    scope: &Scope,
    topics: &Names,
    quiet_period: Duration,
) -> Result<Drained, Failure> {
    let source = Source::connect(migration, &scope.source).await?;
    Box::pin(check_selection(migration, scope, &source)).await?;

    let extents = source.extents(topics).await?;
    progress::check(topics, &extents, &migration.mirrors)?;
    migration.reject_stuck(topics)?;

    let open = extents.iter().filter(|(_, partitions)| partitions.iter().any(|it| it.stable < it.end));
    let open: Names = open.map(|(topic, _)| topic.clone()).collect();
    reject_any(&open, "a transaction is open at the source in", "wait until it ends or times out")?;

    let group_advice = "stop their consumers, or use --exclude-group";
    let before = source.groups(topics, &scope.groups).await?;
    reject_any(&offsets::active(&before), "these groups have members at the source:", group_advice)?;

    output::note(format_args!("Waiting for the copy, and checking that the source stays idle."));
    migration.broker.runtime().clock.sleep(quiet_period).await;
    let copied = progress::wait_for_copy(migration, &extents, scope.timeout).await?;

    // The operator has not seen this loss yet, and its report would disappear with the bindings.
    let now = migration.reload().await?;
    if now.missed_offsets() > migration.missed_offsets() {
        progress::warn_of_bindings(&now);
        return Err(Failure::Failed("the copy has missed offsets; repeat `cutover` to accept the loss".into()));
    }

    // A consumer that assigns its own partitions, as Flink does, commits without being a member.
    let after = source.groups(topics, &scope.groups).await?;
    let moving: Names = after.iter().filter(|it| !before.contains(it)).map(|it| it.group.name.clone()).collect();
    reject_any(&moving, "these groups still consume at the source:", group_advice)?;
    offsets::check_unread(&after, &extents, &now.starts)?;
    Box::pin(check_trimmed_keys(&source, &extents, &now.starts)).await?;
    let groups = Box::pin(offsets::copy(migration, &after, &copied)).await?;

    let written = changed(&extents, &source.extents(topics).await?);
    reject_any(&written, "the source still gets records in", "stop the producers first")?;
    Ok(Drained { source, extents, groups })
}

/// Fails if a compacted mirror starts before its source. The keys that the source lost to its retention or to
/// DeleteRecords have no tombstone, so they would return.
async fn check_trimmed_keys(source: &Source, extents: &Extents, starts: &Ends) -> Result<(), Failure> {
    let mut longer = Names::new();
    for (topic, partitions) in extents {
        let Some(here) = starts.get(topic) else { continue };
        if partitions.iter().zip(here).all(|(there, here)| *here >= there.start) {
            continue;
        }

        let config = source.config(topic).await?;
        let policy = config.explicit.get("cleanup.policy").or_else(|| config.inherited.get("cleanup.policy"));
        if policy.is_some_and(|policy| policy.contains("compact") && policy.contains("delete")) {
            let there: Vec<i64> = partitions.iter().map(|partition| partition.start).collect();
            longer.insert(format!("{topic} before the offsets {there:?}"));
        }
    }

    reject_any(&longer, "the source has deleted the keys of", "delete those records here too, with DeleteRecords")
}

/// Checks that the cutover neither leaves a selected topic behind, nor ends one whose exclusion was mistyped.
async fn check_selection(migration: &Migration<'_>, scope: &Scope, source: &Source) -> Result<(), Failure> {
    let here = local_topics(migration).await?;
    let there = source.topics().await?;
    scope.topics.check_exclusions(&here.union(&there).cloned().collect())?;

    let missing: Names = there.difference(&here).filter(|topic| scope.topics.selects(topic)).cloned().collect();
    reject_any(&missing, "these topics are only at the source:", "repeat `start`, or use --topic or --exclude")
}

async fn local_topics(migration: &Migration<'_>) -> Result<Names, Failure> {
    let channels: Vec<Channel> = migration.broker.list("/api/v1/channels?kind=events_store", usize::MAX).await?;

    Ok(channels.into_iter().map(|channel| channel.name).collect())
}

async fn end(migration: &Migration<'_>, topics: &Names, has_source: bool) -> Result<Vec<Mirror>, Failure> {
    let mut ended = Vec::new();
    for topic in topics {
        let mirror = format!("/api/v1/mirrors/{}", encode(topic));
        let method = if has_source { Method::DELETE } else { Method::POST };
        let path = if has_source { mirror } else { format!("{mirror}/failover") };
        ended.push(migration.broker.send::<Mirror>(method, &path, &json!({})).await?);
    }
    Ok(ended)
}

/// Returns the topics whose ends differ. Retention may move their starts at any time.
fn changed(before: &Extents, after: &Extents) -> Names {
    let mut topics = Names::new();
    for (topic, extents) in before {
        if after.get(topic).is_none_or(|now| ends(now) != ends(extents)) {
            topics.insert(topic.clone());
        }
    }
    topics
}

fn ends(extents: &[Extent]) -> Vec<i64> {
    extents.iter().map(|extent| extent.end).collect()
}

fn reject_any(names: &Names, finding: &str, advice: &str) -> Result<(), Failure> {
    if names.is_empty() { Ok(()) } else { Err(Failure::Failed(format!("{finding} {}; {advice}", listed(names)))) }
}
