//! Schedules: listing them, defining them at run time, and pausing them.

use axum::response::Response;
use kubemq_api::{
    DryRunQuery, MessagePolicy, NewMessage, NewSchedule, Page, PageQuery, Schedule, ScheduleSpec, ScheduleState,
    ScheduleStatus, SentMessage,
};
use kubemq_api_codec::fields::broker_policy;
use kubemq_formats::Policy;
use kubemq_management::definitions::{Definitions, Kind, Origin};
use kubemq_management::schedules::{
    self as node, SCHEDULES, ScheduleError, ScheduleView, ScheduledMessage, format_tick,
};
use kubemq_policy::access::Action;
use serde::Deserialize;
use serde_json::{Value, json};

use super::definitions::{self, Resource};
use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::api_kind;

pub(super) fn routes() -> Routes {
    routes! {
        get "/schedules" => list_schedules,
        get "/schedules/{name}" => get_schedule,
        put "/schedules/{name}" => put_schedule,
        delete "/schedules/{name}" => delete_schedule,
        post "/schedules/{name}/pause" => pause_schedule,
        post "/schedules/{name}/resume" => resume_schedule,
        post "/schedules/{name}/fire" => fire_schedule,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct SchedulePath {
    /// The name of the schedule.
    name: String,
}

/// Lists the schedules by name. A message is shown only to a caller that may read its channel.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/schedules",
    tag = "schedules",
    params(PageQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Schedule>)),
))]
async fn list_schedules(call: Call, Query(query): Query<PageQuery>) -> Result<Json<Page<Schedule>>, Problem> {
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let (all, stale) = call.management.schedules.list(&call.session).await;
    all.into_iter().for_each(|view| pager.offer(view.schedule.name().to_owned(), describe(&call, view)));
    Ok(Json(Page { stale, ..pager.finish() }))
}

/// Returns a schedule.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/schedules/{name}",
    tag = "schedules",
    params(SchedulePath),
    security(("token" = ["view"])),
    responses((status = OK, body = Schedule, headers(("ETag" = String, description = "The revision, if it has one.")))),
))]
async fn get_schedule(call: Call, Path(SchedulePath { name }): Path<SchedulePath>) -> Result<Response, Problem> {
    definitions::get::<Schedule>(&call, &name).await
}

/// Creates or replaces a schedule. It never fires for the past. One that a file defines is not changed: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    put,
    path = "/schedules/{name}",
    tag = "schedules",
    params(
        SchedulePath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the schedule must have, or `*` for any."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the schedule must not exist yet."),
    ),
    request_body(content = NewSchedule, example = json!({"spec": {
        "cron": "30 2 * * *", "zone": "Europe/Berlin", "channel": "reports", "message": {"body": "nightly"},
    }})),
    security(("token" = ["admin"])),
    responses(
        (status = OK, body = Schedule, description = "It was replaced, was unchanged, or passed the dry run."),
        (status = CREATED, body = Schedule, description = "It was created."),
    ),
))]
async fn put_schedule(
    call: Call,
    Path(SchedulePath { name }): Path<SchedulePath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(NewSchedule { spec }): Json<NewSchedule>,
) -> Result<Response, Problem> {
    definitions::put::<Schedule>(&call, &name, spec, dry_run).await
}

/// Deletes a schedule that the API has defined, also if a file shadows it. The messages that it has sent stay.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/schedules/{name}",
    tag = "schedules",
    params(
        SchedulePath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the schedule must have."),
    ),
    security(("token" = ["admin"])),
    responses((status = OK, body = Schedule, description = "The schedule as it was.")),
))]
async fn delete_schedule(
    call: Call,
    Path(SchedulePath { name }): Path<SchedulePath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
) -> Result<Json<Schedule>, Problem> {
    definitions::delete(&call, &name, dry_run).await
}

/// Pauses a schedule, also across restarts. The ticks during the pause are not sent later.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/schedules/{name}/pause",
    tag = "schedules",
    params(SchedulePath),
    security(("token" = ["admin"])),
    responses((status = OK, body = Schedule)),
))]
async fn pause_schedule(
    call: Call,
    Path(SchedulePath { name }): Path<SchedulePath>,
) -> Result<Json<Schedule>, Problem> {
    call.management.schedules.pause(&call.session, &name, true).await?;
    Schedule::find(&call, &name).await.map(Json)
}

/// Resumes a paused schedule. If its definition says `paused`: 409.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/schedules/{name}/resume",
    tag = "schedules",
    params(SchedulePath),
    security(("token" = ["admin"])),
    responses((status = OK, body = Schedule)),
))]
async fn resume_schedule(
    call: Call,
    Path(SchedulePath { name }): Path<SchedulePath>,
) -> Result<Json<Schedule>, Problem> {
    call.management.schedules.pause(&call.session, &name, false).await?;
    Schedule::find(&call, &name).await.map(Json)
}

/// Sends a schedule's message now, even if the schedule is paused. Its ticks come as they would have.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/schedules/{name}/fire",
    tag = "schedules",
    params(SchedulePath),
    security(("token" = ["admin"])),
    responses((status = OK, body = SentMessage)),
))]
async fn fire_schedule(
    call: Call,
    Path(SchedulePath { name }): Path<SchedulePath>,
) -> Result<Json<SentMessage>, Problem> {
    let published = call.management.schedules.fire(&call.session, &name).await?;
    Ok(Json(SentMessage { duplicate: published.result?.is_duplicate, id: published.id }))
}

impl Resource for Schedule {
    const KIND: &'static Kind = &SCHEDULES;
    type Spec = ScheduleSpec;

    fn definitions(call: &Call) -> Result<&Definitions, Problem> {
        Ok(&call.management.schedules.definitions)
    }

    async fn find(call: &Call, name: &str) -> Result<Self, Problem> {
        Ok(describe(call, call.management.schedules.get(&call.session, name).await?))
    }

    async fn validate(call: &Call, name: &str, spec: Self::Spec, origin: Origin) -> Result<(Value, Self), Problem> {
        let preview = call.management.schedules.preview(&call.session, parse(name, spec)?, origin)?;
        Ok((json!(preview.schedule.spec()), describe(call, preview)))
    }

    async fn wait_for_effect(call: &Call, name: &str) {
        let schedules = &call.management.schedules;
        if let Some(view) = schedules.all().iter().find(|view| view.schedule.name() == name) {
            schedules.wait_for_leader_to_adopt(&view.schedule).await;
        }
    }
}

pub(super) fn parse(name: &str, spec: ScheduleSpec) -> Result<node::Schedule, Problem> {
    let ScheduleSpec { cron, zone, kind, channel, message, paused } = spec;
    let NewMessage { id, metadata, tags, body, body_base64, policy, partition_hints } = message;
    if partition_hints.is_some() {
        return Err(Problem::invalid("/spec/message/partitionHints", "must be left out: a tick has none"));
    }
    if id.is_some() {
        return Err(Problem::invalid("/spec/message/id", "must be left out: the id of a tick is NAME@DUE"));
    }
    let message = ScheduledMessage { metadata, tags, body, body_base64, policy: policy.map(broker_policy) };
    let spec = node::ScheduleSpec { cron, zone, kind: Some(kind.name().to_owned()), channel, message, paused };
    node::Schedule::new(name, spec).map_err(|ScheduleError { key, problem }| match key {
        "name" => Problem::invalid(key, problem),
        _ => Problem::invalid(format!("/spec/{}", key.replace('.', "/")), problem),
    })
}

fn describe(call: &Call, view: ScheduleView) -> Schedule {
    let ScheduleView { schedule, origin, state, last_tick, next_tick, warning } = view;
    let node::ScheduleSpec { cron, zone, channel, message, paused, .. } = schedule.spec().clone();
    let may_read = call.session.may(schedule.kind(), &channel, Action::Read);
    let message = if may_read { describe_message(message) } else { NewMessage::default() };
    let (state, error) = match state {
        node::ScheduleState::Active => (ScheduleState::Active, None),
        node::ScheduleState::Paused => (ScheduleState::Paused, None),
        node::ScheduleState::Waiting(reason) => (ScheduleState::Waiting, Some(reason)),
    };
    Schedule {
        name: schedule.name().to_owned(),
        spec: ScheduleSpec { cron, zone, kind: api_kind(schedule.kind()), channel, message, paused },
        source: definitions::source(origin),
        revision: origin.revision(),
        shadowed: origin.is_shadowed(),
        status: ScheduleStatus {
            state,
            last_tick: last_tick.map(format_tick),
            next_tick: next_tick.map(format_tick),
            error,
            warning,
        },
    }
}

fn describe_message(ScheduledMessage { metadata, tags, body, body_base64, policy }: ScheduledMessage) -> NewMessage {
    let policy = policy.map(|Policy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue }| {
        MessagePolicy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue }
    });
    NewMessage { id: None, metadata, tags, body, body_base64, policy, partition_hints: None }
}
