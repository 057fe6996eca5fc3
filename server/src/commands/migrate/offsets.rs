//! `offsets`: gives consumer groups the positions that they have at the source.

use kubemq_api::{CopiedOffsets, MirrorOffset, MirrorOffsets};
use kubemq_cli::management::RequestError;
use kubemq_cli::output::{self, Failure, Format};
use kubemq_drivers::inspect::Commit;
use serde::Serialize;

use super::migration::{Ends, Migration};
use super::selection::{Names, listed};
use super::source::{Extents, Source, SourceGroup};
use super::{Scope, progress};

/// What became of one group's offsets.
#[derive(Serialize)]
pub(super) struct GroupResult {
    group: String,
    #[serde(flatten)]
    counts: CopiedOffsets,
}

pub(super) async fn run(migration: &Migration<'_>, scope: &Scope, includes_active: bool) -> Result<(), Failure> {
    let topics = migration.mirrors_among(&migration.select(&scope.topics)?);
    let source = Source::connect(migration, &scope.source).await?;
    let mut groups = source.groups(&topics, &scope.groups).await?;

    let active = active(&groups);
    if !includes_active && !active.is_empty() {
        let text = format!("these groups have members at the source: {}", listed(&active));
        if scope.groups.is_explicit() {
            return Err(Failure::Failed(format!("{text}; stop them first")));
        }
        output::note(format_args!("warning: {text}; their offsets are not copied"));
        groups.retain(|found| !found.group.is_active);
    }

    let consumed: Names = groups.iter().flat_map(|found| found.commits.keys().cloned()).collect();
    let extents = source.extents(&consumed).await?;
    let mut stuck = Names::new();
    if includes_active {
        stuck = skip_stuck(migration, &consumed, &extents, &mut groups);
    } else {
        progress::check(&consumed, &extents, &migration.mirrors)?;
        check_unread(&groups, &extents, &migration.starts)?;
    }

    // An offset beyond a mirror's end would reset its consumer. A standby takes what there is instead of waiting.
    let goals = if includes_active { Extents::new() } else { goals(&groups, extents) };
    let ends = progress::wait_for_copy(migration, &goals, scope.timeout).await?;

    let results = Box::pin(copy(migration, &groups, &ends)).await?;
    print(&results, migration.broker.output())?;

    if stuck.is_empty() {
        return Ok(());
    }
    progress::warn_of_bindings(migration);
    Err(Failure::Failed(format!("the offsets in {} were not copied", listed(&stuck))))
}

/// Removes the stuck topics from the groups and returns them, so that a standby keeps following the others.
fn skip_stuck(migration: &Migration<'_>, topics: &Names, extents: &Extents, groups: &mut [SourceGroup]) -> Names {
    let mut stuck = Names::new();
    for topic in topics {
        if let Some(reason) = progress::stuck_reason(migration, topic, extents) {
            output::note(format_args!("{topic}: {reason}"));
            stuck.insert(topic.clone());
        }
    }

    for found in groups {
        found.commits.retain(|topic, _| !stuck.contains(topic));
    }
    stuck
}

/// Fails if a mirror has deleted records that the source still has for a group.
pub(super) fn check_unread(groups: &[SourceGroup], extents: &Extents, starts: &Ends) -> Result<(), Failure> {
    let mut losses = Names::new();
    for found in groups {
        for (topic, commits) in &found.commits {
            let Some((extents, starts)) = extents.get(topic).zip(starts.get(topic)) else { continue };
            let is_deleted = |commit: &Commit| {
                let index = commit.partition as usize;
                let sides = extents.get(index).zip(starts.get(index));
                sides.is_some_and(|(source, start)| *start > commit.offset.max(source.start))
            };

            if commits.iter().any(is_deleted) {
                losses.insert(format!("{} in {topic}", found.group.name));
            }
        }
    }

    if losses.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the mirrors have deleted records that these groups have not read: {}; let them catch up at the source, delete \
         the topics here and repeat `start`, or use --exclude-group",
        listed(&losses)
    )))
}

pub(super) fn active(groups: &[SourceGroup]) -> Names {
    groups.iter().filter(|found| found.group.is_active).map(|found| found.group.name.clone()).collect()
}

/// Replaces the stable offset of each partition with the furthest offset of the groups.
fn goals(groups: &[SourceGroup], mut extents: Extents) -> Extents {
    for extent in extents.values_mut().flatten() {
        extent.stable = 0;
    }

    for (topic, commits) in groups.iter().flat_map(|found| &found.commits) {
        for commit in commits {
            if let Some(extent) = extents.get_mut(topic).and_then(|all| all.get_mut(commit.partition as usize)) {
                extent.stable = extent.stable.max(commit.offset.min(extent.end));
            }
        }
    }
    extents
}

/// Copies the groups' offsets, up to the ends of the mirrors. A group that the broker rejects holds up no other.
pub(super) async fn copy(
    migration: &Migration<'_>,
    groups: &[SourceGroup],
    ends: &Ends,
) -> Result<Vec<GroupResult>, Failure> {
    let mut results = Vec::new();
    let mut rejected = Names::new();
    for found in groups {
        let group = found.group.name.clone();
        match Box::pin(copy_group(migration, found, ends)).await {
            Ok(counts) => results.push(GroupResult { group, counts }),
            Err(RequestError::Rejected(problem)) if problem.status < 500 => {
                output::note(format_args!("group {group}: {}", problem.detail));
                rejected.insert(group);
            }
            Err(error) => return Err(error.into()),
        }
    }

    if !rejected.is_empty() {
        let names = listed(&rejected);
        return Err(Failure::Failed(format!(
            "cannot copy the offsets of {names}; remove the cause, or use --exclude-group"
        )));
    }
    Ok(results)
}

async fn copy_group(
    migration: &Migration<'_>,
    found: &SourceGroup,
    ends: &Ends,
) -> Result<CopiedOffsets, RequestError> {
    let mut total = CopiedOffsets::default();
    for (topic, commits) in &found.commits {
        let offsets = commits.iter().map(|commit| {
            let end = ends.get(topic).and_then(|ends| ends.get(commit.partition as usize));
            let offset = end.map_or(commit.offset, |end| commit.offset.min(*end));
            MirrorOffset { partition: commit.partition, offset, metadata: commit.metadata.clone() }
        });
        let request = MirrorOffsets { group: found.group.name.clone(), offsets: offsets.collect() };

        let counts: CopiedOffsets = migration.mirror(topic).post("offsets", &request).await?;
        total.copied += counts.copied;
        total.ahead += counts.ahead;
    }
    Ok(total)
}

pub(super) fn print(results: &[GroupResult], format: Format) -> Result<(), Failure> {
    if results.is_empty() {
        output::note(format_args!("No group had offsets to copy."));
    }

    for result in results {
        let CopiedOffsets { copied, ahead } = result.counts;
        let mut text = match copied {
            0 => format!("group {}: unchanged", result.group),
            _ => format!("group {}: copied {}", result.group, output::units::count(copied, "offset")),
        };
        if ahead > 0 {
            text += &format!("; it is ahead of the source in {}", output::units::count(ahead, "partition"));
        }
        output::result(format, result, text)?;
    }
    Ok(())
}
