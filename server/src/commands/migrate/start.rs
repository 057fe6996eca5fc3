//! `plan` and `start`: compare the source's topics with this cluster, and create what is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_api::{MirrorChange, NewMirror};
use kubemq_cli::definitions::Mode;
use kubemq_cli::management::RequestError;
use kubemq_cli::output::{self, Failure, Format, Progress, units};
use kubemq_drivers::inspect::Extent;
use serde::Serialize;
use serde_json::json;

use super::migration::Migration;
use super::selection::{Names, listed};
use super::source::{Source, SourceGroup};
use super::{Scope, progress};

/// How long the bindings may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The change of a mirror that is ahead of its source. It stays as it is.
const STUCK: &str = "stuck";

#[derive(Serialize)]
struct TopicPlan {
    topic: String,
    partitions: i32,
    /// How many offsets the source holds, including gaps.
    offsets: i64,
    change: String,
    warnings: Vec<String>,
    /// Why the topic cannot be copied.
    problem: Option<String>,
    #[serde(skip)]
    mirror: NewMirror,
}

struct Plan {
    source: Source,
    topics: Vec<TopicPlan>,
    /// The selected topics, and those that the migration copies already.
    bound: Names,
}

pub(super) async fn plan(migration: &Migration<'_>, scope: &Scope) -> Result<(), Failure> {
    Box::pin(prepare(migration, scope)).await?;

    output::note(format_args!(
        "Nothing was changed. `kubemq migrate kafka start` with the same flags begins the copy."
    ));
    Ok(())
}

pub(super) async fn start(migration: &Migration<'_>, scope: &Scope, is_confirmed: bool) -> Result<(), Failure> {
    let Plan { source, topics, bound } = Box::pin(prepare(migration, scope)).await?;
    let count = units::count(topics.len() as u64, "topic");
    output::announce(&format!("This will copy {count}. Producers cannot write here until the cutover."), is_confirmed)?;

    let mut line = Progress::default();
    let mut added: Names = bound.difference(&migration.topics()).cloned().collect();
    for (index, TopicPlan { topic, mirror, change, .. }) in topics.iter().enumerate() {
        if change == "keep" || change == STUCK {
            continue;
        }

        added.insert(topic.clone());
        line.show(format_args!("creating {topic} ({} of {})", index + 1, topics.len()));
        let created = migration.mirror(topic).put::<MirrorChange>(mirror, Mode::at(None)).await;
        created.map_err(|error| Failure::Failed(format!("cannot create {topic}: {error}; repeat `start` to go on")))?;
    }
    line.clear();

    Box::pin(migration.bind(&bound, &source.properties, false)).await?;
    let pending = |now: &Migration<'_>| {
        let is_running = now.unchecked_topics().is_empty() && now.stuck_topics.is_disjoint(&added);
        Ok::<_, Failure>((!is_running).then(|| "the copy is set up, but does not run".to_owned()))
    };
    progress::wait(migration, scope.timeout.min(START_TIMEOUT), &pending).await?;

    progress::warn_of_bindings(&migration.reload().await?);
    output::note(format_args!("The cluster is copying. `kubemq migrate kafka status` shows how far it is."));
    Ok(())
}

/// Prints the plan, and returns it if the broker accepts all of it in a dry run.
async fn prepare(migration: &Migration<'_>, scope: &Scope) -> Result<Plan, Failure> {
    let source = Source::connect(migration, &scope.source).await?;
    let selected = scope.topics.select(source.topics().await?, "the source")?;
    let copied_by_others = migration.copied_by_others();

    let mut line = Progress::default();
    let mut topics = Vec::new();
    for (topic, extents) in source.extents(&selected).await? {
        line.show(format_args!("checking {topic} ({} of {})", topics.len() + 1, selected.len()));
        let mut plan = Box::pin(plan_topic(migration, &source, topic, &extents)).await?;
        if let Some(binding) = copied_by_others.get(&plan.topic) {
            plan.problem = Some(format!("the binding {binding} copies to this topic already"));
        }
        if plan.problem.is_some() {
            plan.change = "unsupported".to_owned();
        }
        topics.push(plan);
    }
    line.show(format_args!("reading the groups"));
    let groups = source.groups(&selected, &scope.groups).await?;
    line.clear();

    // A closed pipe must not end the command with success before its work is done.
    print(&topics, &groups, migration.broker.output()).map_err(|error| Failure::Failed(error.to_string()))?;
    print_notes(&topics, &groups);

    let unsupported: Names = topics.iter().filter(|it| it.problem.is_some()).map(|it| it.topic.clone()).collect();
    if !unsupported.is_empty() {
        let names = listed(&unsupported);
        return Err(Failure::Failed(format!(
            "cannot copy {names}, so nothing was changed; remove the cause, or use --exclude"
        )));
    }

    let mut bound = migration.mirrors_among(&migration.topics());
    bound.extend(topics.iter().map(|plan| plan.topic.clone()));
    Box::pin(migration.bind(&bound, &source.properties, true)).await?;
    Ok(Plan { source, topics, bound })
}

async fn plan_topic(
    migration: &Migration<'_>,
    source: &Source,
    topic: String,
    extents: &[Extent],
) -> Result<TopicPlan, Failure> {
    let config = source.config(&topic).await?;
    let partitions = i32::try_from(extents.len()).unwrap_or(i32::MAX);
    let offsets = extents.iter().map(|extent| extent.end - extent.start).sum();
    let mirror = NewMirror { partitions, config: config.explicit, defaults: config.inherited };

    let mut problem = migration.mirrors.get(&topic).and_then(|ends| progress::divergence(extents, ends));
    if problem.is_some() && migration.topics().contains(&topic) {
        let warnings = problem.into_iter().collect();
        return Ok(TopicPlan { topic, partitions, offsets, change: STUCK.to_owned(), warnings, problem: None, mirror });
    }

    let MirrorChange { change, warnings } =
        match migration.mirror(&topic).put::<MirrorChange>(&mirror, Mode::DRY_RUN).await {
            Ok(change) => change,
            Err(RequestError::Rejected(rejection)) if [409, 422].contains(&rejection.status) => {
                problem = Some(rejection.detail);
                MirrorChange::default()
            }
            Err(error) => return Err(Failure::Failed(format!("cannot check {topic}: {error}"))),
        };

    Ok(TopicPlan { topic, partitions, offsets, change, warnings, problem, mirror })
}

fn print(topics: &[TopicPlan], groups: &[SourceGroup], format: Format) -> Result<(), Failure> {
    let state = |found: &SourceGroup| if found.group.is_active { "active" } else { "stopped" };
    let topics_of = |found: &SourceGroup| found.commits.keys().cloned().collect::<Names>();
    if format == Format::Json {
        let groups =
            groups.iter().map(|it| json!({"group": it.group.name, "state": state(it), "topics": topics_of(it)}));
        return Ok(output::json(&json!({"topics": topics, "groups": groups.collect::<Vec<_>>()}))?);
    }

    let row =
        |it: &TopicPlan| vec![it.topic.clone(), it.partitions.to_string(), it.offsets.to_string(), it.change.clone()];
    output::table(&["TOPIC", "PARTITIONS", "OFFSETS", "MIRROR"], &topics.iter().map(row).collect::<Vec<_>>())?;

    if !groups.is_empty() {
        let row = |it: &SourceGroup| vec![it.group.name.clone(), state(it).to_owned(), listed(&topics_of(it))];
        output::line("")?;
        output::table(&["GROUP", "STATE", "TOPICS"], &groups.iter().map(row).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Prints each warning or problem once, with the topics or groups that it concerns.
fn print_notes(topics: &[TopicPlan], groups: &[SourceGroup]) {
    let mut notes: BTreeMap<String, Names> = BTreeMap::new();
    for plan in topics {
        let warnings = plan.warnings.iter().map(|warning| format!("warning: {warning}"));
        for note in warnings.chain(plan.problem.iter().map(|problem| format!("unsupported: {problem}"))) {
            notes.entry(note).or_default().insert(plan.topic.clone());
        }
    }
    for found in groups.iter().filter(|found| found.group.uses_consumer_protocol) {
        let note = "warning: group.protocol=consumer is not supported; set it to classic when the members move";
        notes.entry(note.to_owned()).or_default().insert(found.group.name.clone());
    }

    for (note, names) in notes {
        output::note(format_args!("{note} ({})", listed(&names)));
    }
}
