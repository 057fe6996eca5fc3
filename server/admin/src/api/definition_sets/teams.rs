//! Showing and removing everything under a prefix.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kubemq_api::{DefinitionType, Team, TeamChannel, TeamRemovalQuery};
use kubemq_broker::{Channel, ChannelId, Kind};
use kubemq_connectors::circles::LocalChannels;
use kubemq_formats::names::{is_forward_queue, return_queue};
use kubemq_management::state::catch_up;
use serde::Deserialize;

use super::commit::{self, sends_messages};
use super::plan::{self, Change, Plan};
use super::prefix::{Prefix, Share};
use super::snapshot::{Key, Snapshot};
use super::{Call, Problem};
use crate::api::bindings::local;
use crate::api::extract::{Json, Path, Query};
use crate::api::routes::{Routes, routes};
use crate::describe::{api_kind, broker_kind};

/// How long a removal waits for deleted bindings to finish their messages in flight.
pub const BINDING_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often it asks the nodes meanwhile.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many channels are deleted at once.
const CONCURRENT_DELETIONS: usize = 256;

pub(super) fn routes() -> Routes {
    routes! {
        get "/teams/{prefix}" => get_team,
        delete "/teams/{prefix}" => remove_team,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct TeamPath {
    /// The first segments of the names of the team's channels, such as `shop.`.
    prefix: String,
}

/// Returns everything that belongs to a prefix, and what removing it would do.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/teams/{prefix}",
    tag = "definitions",
    params(TeamPath),
    security(("token" = ["admin"])),
    responses((status = OK, body = Team)),
))]
async fn get_team(call: Call, Path(path): Path<TeamPath>) -> Result<Json<Team>, Problem> {
    Ok(Json(Box::pin(Removal::prepare(&call, &path.prefix)).await?.team))
}

/// Deletes a team's schedules and bindings, its grants, its channels with their messages, and then its rules and quotas.
///
/// If they are not those of `plan` any more, nothing is done: 412. If the team has obstacles, or if channels exist under
/// its prefix afterward: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/teams/{prefix}",
    tag = "definitions",
    params(TeamPath, TeamRemovalQuery),
    security(("token" = ["admin"])),
    responses((status = OK, body = Team, description = "The team as it was.")),
))]
async fn remove_team(
    call: Call,
    Path(path): Path<TeamPath>,
    Query(query): Query<TeamRemovalQuery>,
) -> Result<Json<Team>, Problem> {
    let removal = Box::pin(Removal::prepare(&call, &path.prefix)).await?;
    plan::check_id(&removal.team.plan, &query.plan)?;
    if !removal.team.obstacles.is_empty() {
        return Err(Problem::conflict(format!("nothing was done: {}", removal.team.obstacles.join("; "))));
    }

    Box::pin(removal.run(&call)).await?;
    Ok(Json(removal.team))
}

struct Removal {
    prefix: Prefix,
    snapshot: Snapshot,
    plan: Plan,
    team: Team,
    /// The id of each channel of `team`. One that has only counters has none.
    ids: Vec<Option<ChannelId>>,
}

impl Removal {
    async fn prepare(call: &Call, prefix: &str) -> Result<Self, Problem> {
        call.session.require_admin()?;
        let prefix = Prefix::parse(prefix, "prefix")?;
        let snapshot = Snapshot::read(call, Some(prefix.clone())).await?;
        let plan = Plan::to_remove(call, &snapshot).await?;

        let channels = channels(call, &prefix).await;
        let ids: Vec<_> = channels.iter().map(|it| channel_id(call, broker_kind(it.kind), &it.name)).collect();
        let numbers: Vec<u64> = ids.iter().flatten().map(|id| id.0).collect();

        let mut team = Team {
            prefix: prefix.to_string(),
            plan: plan.id(&snapshot, &numbers),
            channels,
            changes: plan.describe(&snapshot),
            kept: kept_channels(call, &snapshot, &plan, &prefix),
            obstacles: Vec::new(),
        };
        add_related(&mut team, &snapshot, &prefix);
        Ok(Self { prefix, snapshot, plan, team, ids })
    }

    /// What sends messages ends first, so that nothing creates a channel again. Rules and quotas apply to the last.
    async fn run(&self, call: &Call) -> Result<(), Problem> {
        let select = |is_selected: fn(&Change) -> bool| -> Vec<&Change> {
            self.plan.changes.iter().filter(|change| is_selected(change)).collect()
        };
        let senders = select(sends_messages);
        let rights = select(|change| matches!(change.key.kind, DefinitionType::Group | DefinitionType::User));
        let settings = select(|change| matches!(change.key.kind, DefinitionType::Rule | DefinitionType::Quota));

        commit::write(call, &self.snapshot, &senders).await?;
        self.wait_for_bindings_to_stop(call).await?;
        commit::write(call, &self.snapshot, &rights).await?;
        self.delete_channels(call).await?;
        self.check_no_channel_is_left(call).await?;
        commit::write(call, &self.snapshot, &settings).await
    }

    async fn wait_for_bindings_to_stop(&self, call: &Call) -> Result<(), Problem> {
        let keys = self.plan.changes.iter().map(|change| &change.key);
        let stopped =
            keys.filter(|key| key.kind == DefinitionType::Binding && !self.snapshot.in_files.contains_key(key));
        let names: BTreeSet<&str> = stopped.map(|key| key.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }

        let local = local(call)?;
        let clock = &call.gateway.runtime().clock;
        let deadline = clock.now() + BINDING_STOP_TIMEOUT;
        while clock.now() < deadline {
            let report = local.report_of_all().await;
            // A node that does not respond loses its bindings anyway.
            let rows = report.list.iter().filter(|row| row["state"] != "unknown");
            let mut active =
                rows.filter_map(|row| row["binding"].as_str()).chain(report.stopping.iter().map(String::as_str));
            if !active.any(|name| names.contains(name)) {
                return Ok(());
            }
            clock.sleep(STOP_POLL_INTERVAL).await;
        }
        Err(commit::unfinished("the deleted bindings have not stopped yet, so no channel was deleted"))
    }

    async fn delete_channels(&self, call: &Call) -> Result<(), Problem> {
        let mut deletions = Vec::new();
        for (channel, id) in self.team.channels.iter().zip(&self.ids) {
            deletions.push(delete_channel(call, channel, *id));
        }

        let mut results = stream::iter(deletions).buffered(CONCURRENT_DELETIONS);
        while let Some(result) = results.next().await {
            result?;
        }
        Ok(())
    }

    async fn check_no_channel_is_left(&self, call: &Call) -> Result<(), Problem> {
        catch_up(&call.gateway).await;
        let left = call.gateway.state().read_local(|state| {
            // An empty forward queue is not listed, and ends a few seconds after its queue.
            let is_listed = |channel: &&Channel| !is_forward_queue(channel.name()) || channel.waiting() > 0;
            let mut channels = state.channels_from(ChannelId(0)).filter(is_listed);
            channels.find(|channel| self.prefix.has_channel(channel.name())).map(|channel| channel.name().to_string())
        });

        let Some(name) = left else { return Ok(()) };
        Err(Problem::conflict(format!(
            "the team's schedules, bindings, grants and channels are deleted, but {name} was created in the meantime, so \
             its rules and quotas stay: stop the client or job that uses it, and repeat the removal"
        )))
    }
}

/// Deletes a channel, unless another one has taken its name.
async fn delete_channel(call: &Call, channel: &TeamChannel, id: Option<ChannelId>) -> Result<(), Problem> {
    let kind = broker_kind(channel.kind);
    if channel_id(call, kind, &channel.name) != id {
        return Ok(());
    }

    let deleted = call.session.channel_admin().delete_channel("", kind, &channel.name).await;
    deleted.map_err(|error| commit::unfinished(&format!("could not delete {}: {error}", channel.name)))
}

fn channel_id(call: &Call, kind: Kind, name: &str) -> Option<ChannelId> {
    call.gateway.state().read_local(|state| state.channel(kind, name).map(Channel::id))
}

/// Returns the channels under a prefix. A queue comes before its default dead-letter queue.
async fn channels(call: &Call, prefix: &Prefix) -> Vec<TeamChannel> {
    let mut channels = Vec::new();
    let inventory = call.management.reports.inventory(&call.session).await;
    inventory
        .for_each(|figures| {
            // A subscription with wildcards is listed like a channel.
            if prefix.has_channel(&figures.name) && !figures.name.contains(['*', '>']) {
                channels.push(TeamChannel {
                    kind: api_kind(figures.kind),
                    name: figures.name.to_string(),
                    messages: figures.waiting + figures.totals.delayed,
                    bytes: figures.sizes.original,
                    consumers: figures.activity.consumers,
                });
            }
        })
        .await;

    channels.sort_by(|one, other| (&one.name, one.kind).cmp(&(&other.name, other.kind)));
    channels
}

/// Names the channels outside the prefix that an operator may expect to go with the team.
fn kept_channels(call: &Call, snapshot: &Snapshot, plan: &Plan, prefix: &Prefix) -> Vec<String> {
    let queues: Vec<String> = call.gateway.state().read_local(|state| {
        let names = state.channels(Kind::Queue).map(|queue| queue.name());
        names.filter(|name| prefix.has_channel(name)).map(|name| name.to_string()).collect()
    });
    let rules = call.gateway.state().rules().current();
    let of_rules = queues.iter().filter_map(|queue| rules.resolve(Kind::Queue, queue)?.dead_letter_queue.clone());

    let mut names: BTreeSet<String> = of_rules.map(|name| name.to_string()).collect();
    names.insert(prefix.team().to_owned());
    for Change { key, .. } in &plan.changes {
        names.extend(snapshot.stored.get(key).into_iter().flat_map(|stored| stored.channels.side_channels.clone()));
        names.extend((key.kind == DefinitionType::Binding).then(|| return_queue(&key.name)));
    }

    let mut kept = Vec::new();
    for name in names.iter().filter(|name| !prefix.has_channel(name)) {
        for kind in [Kind::Queue, Kind::EventsStore].into_iter().filter(|kind| channel_id(call, *kind, name).is_some())
        {
            kept.push(format!("the channel {}/{name} does not start with {prefix}", kind.name()));
        }
    }
    kept
}

/// Adds the definitions that stay although they have to do with the team.
fn add_related(team: &mut Team, snapshot: &Snapshot, prefix: &Prefix) {
    for (key, stored) in snapshot.stored.iter().filter(|(key, _)| !snapshot.in_files.contains_key(key)) {
        match snapshot.share(key, stored) {
            Share::None => add_foreign(team, prefix, key, &stored.channels, "change or delete it"),
            Share::Part { .. } => {
                team.kept.push(format!("{key} is not deleted, because it may have rights beyond {prefix}"))
            }
            Share::Whole => {}
        }
    }

    for (key, channels) in &snapshot.in_files {
        match channels {
            Some(channels) => add_foreign(team, prefix, key, channels, "remove it from the nodes' configuration"),
            None => {
                team.kept.push(format!("{key} was not checked, because it is only in another node's configuration"))
            }
        }
    }
}

fn add_foreign(team: &mut Team, prefix: &Prefix, key: &Key, channels: &LocalChannels, advice: &str) {
    let endpoint = channels.endpoints.iter().find(|name| prefix.has_channel(name));
    let side_channel = channels.side_channels.iter().find(|name| prefix.has_channel(name));

    match (key.kind, endpoint, side_channel) {
        (DefinitionType::Rule | DefinitionType::Quota, Some(pattern), _) => {
            team.kept.push(format!("{key} names {pattern}: {advice}"));
        }
        (_, Some(channel), _) | (_, None, Some(channel)) => {
            team.obstacles.push(format!("{key} uses {channel}: {advice}"))
        }
        (_, None, None) => {}
    }
}
