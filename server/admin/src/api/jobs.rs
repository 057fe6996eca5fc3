//! Jobs that redrive, move, delete or deliver the messages of a queue.

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use kubemq_api::{BrowseState, DryRunQuery, Filter, Job, JobAction, JobPreview, JobState, NewJob, Page, PageQuery};
use kubemq_api_codec::time;
use kubemq_management::jobs::{self, JobSpec};
use serde::Deserialize;

use super::extract::{Json, Path, Query, as_of};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem, browse};

pub(super) fn routes() -> Routes {
    routes! {
        get "/jobs" => list_jobs,
        post "/jobs" => start_job,
        get "/jobs/{id}" => get_job,
        delete "/jobs/{id}" => cancel_job,
    }
}

/// Lists the running jobs and the last 100 that ended, the newest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/jobs",
    tag = "jobs",
    params(PageQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Job>)),
))]
async fn list_jobs(call: Call, Query(query): Query<PageQuery>) -> Result<Json<Page<Job>>, Problem> {
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let (jobs, stale) = jobs::list(&call.session).await;
    for job in jobs {
        pager.offer((u64::MAX - job.created_at, job.id.clone()), describe(&call, job));
    }
    Ok(Json(Page { stale, ..pager.finish() }))
}

/// Starts a job, or with `dryRun` counts the messages that it would take. A queue has at most one job at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/jobs",
    tag = "jobs",
    params(DryRunQuery),
    request_body(content = NewJob, example = json!({"action": "redrive", "channel": "orders.dead"})),
    security(("token" = ["read", "write"])),
    responses(
        (status = CREATED, body = Job, description = "The job has started."),
        (status = OK, body = JobPreview, description = "The result of a dry run."),
    ),
))]
async fn start_job(call: Call, Query(query): Query<DryRunQuery>, Json(new): Json<NewJob>) -> Result<Response, Problem> {
    let NewJob { action, channel, state, to, filter, text, sequences, limit, rate, as_of: seen } = new;
    let is_delayed = state.map_or(action == JobAction::Deliver, |state| state == BrowseState::Delayed);
    let action = match action {
        JobAction::Redrive => jobs::JobAction::Redrive,
        JobAction::Move => jobs::JobAction::Move,
        JobAction::Delete => jobs::JobAction::Delete,
        JobAction::Deliver => jobs::JobAction::Deliver,
    };
    let filter = browse::filter(filter)?;
    let as_of = as_of(seen, "/asOf")?;
    let spec = JobSpec { action, channel, is_delayed, to, filter, text, sequences, limit, rate, as_of };

    if query.dry_run {
        let jobs::JobPreview { count, is_exact, total, in_flight, as_of } =
            jobs::preview(&call.management.scanner, &call.session, spec).await?;
        let preview = JobPreview { count, exact: is_exact, total, in_flight, as_of: Some(as_of.to_string()) };
        return Ok(Json(preview).into_response());
    }
    Ok((StatusCode::CREATED, Json(describe(&call, jobs::start(&call.session, spec).await?))).into_response())
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct JobPath {
    /// The id of the job.
    id: String,
}

/// Returns a job and its progress.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/jobs/{id}",
    tag = "jobs",
    params(JobPath),
    security(("token" = ["view"])),
    responses((status = OK, body = Job)),
))]
async fn get_job(call: Call, Path(path): Path<JobPath>) -> Result<Json<Job>, Problem> {
    Ok(Json(describe(&call, jobs::get(&call.session, &path.id).await?)))
}

/// Cancels a job and returns its final counts. What it has done stays done. A job that has ended is unchanged.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/jobs/{id}",
    tag = "jobs",
    params(JobPath),
    security(("token" = ["read", "write"])),
    responses((status = OK, body = Job)),
))]
async fn cancel_job(call: Call, Path(path): Path<JobPath>) -> Result<Json<Job>, Problem> {
    Ok(Json(describe(&call, jobs::cancel(&call.session, &path.id).await?)))
}

fn describe(call: &Call, job: jobs::Job) -> Job {
    let can_cancel = job.finished_at.is_none() && jobs::may_cancel(&call.session, &job);
    let JobSpec { action, channel, is_delayed, to, filter, text, sequences, limit, rate, .. } = job.spec;
    let action = match action {
        jobs::JobAction::Redrive => JobAction::Redrive,
        jobs::JobAction::Move => JobAction::Move,
        jobs::JobAction::Delete => JobAction::Delete,
        jobs::JobAction::Deliver => JobAction::Deliver,
    };
    let (state, error) = match job.state {
        jobs::JobState::Running => (JobState::Running, None),
        jobs::JobState::Waiting(reason) => (JobState::Waiting, Some(reason)),
        jobs::JobState::Done => (JobState::Done, None),
        jobs::JobState::Canceled => (JobState::Canceled, None),
        jobs::JobState::Failed(reason) => (JobState::Failed, Some(reason)),
    };
    Job {
        id: job.id,
        spec: NewJob {
            action,
            channel,
            state: is_delayed.then_some(BrowseState::Delayed),
            to,
            filter: Filter(filter.source().clone()),
            text,
            sequences,
            limit,
            rate,
            as_of: None,
        },
        state,
        error,
        creator: job.creator,
        created_at: time::format(job.created_at),
        finished_at: job.finished_at.map(time::format),
        total: job.total,
        scanned: job.scanned,
        done: job.done,
        skipped: job.skipped,
        can_cancel,
    }
}
