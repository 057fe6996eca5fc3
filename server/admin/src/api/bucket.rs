//! The state of the bucket, its check and its adoption.

use std::collections::BTreeMap;

use kubemq_api::{
    BucketCheck, BucketCheckRequest, BucketStatus, FaultyObject, Finding, FindingCode, Severity, TriedOperation,
};
use kubemq_broker::Kind;
use kubemq_management::bucket::{self, BucketOperationError, NeededObject};
use kubemq_management::inventory::Reports;
use kubemq_management::probe::{self, Operation, Outcome};
use kubemq_replica::bucket::NotOwner;
use kubemq_status::Sizes;
use kubemq_status::report::{BucketProblem, BucketProblemKind};

use super::call::NodeNames;
use super::extract::Json;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::finding;

/// The number of objects that a check names in each of its lists.
const LISTED_OBJECTS: usize = 1000;

pub(super) fn routes() -> Routes {
    routes! {
        get "/bucket" => get_bucket,
        post "/bucket/check" => check_bucket,
        post "/bucket/adopt" => adopt_bucket,
    }
}

/// Returns whether this cluster owns its bucket, and how much it has offloaded.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/bucket",
    tag = "cluster",
    security(("token" = ["admin"])),
    responses((status = OK, body = BucketStatus)),
))]
async fn get_bucket(call: Call) -> Result<Json<BucketStatus>, Problem> {
    call.session.require_admin()?;

    Ok(Json(status(&call, call.gateway.bucket_owner().ownership()).await))
}

/// Tries each operation on the bucket. Also lists it, to find the objects that are missing and those that nothing needs.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/bucket/check",
    tag = "cluster",
    request_body(content = BucketCheckRequest, example = json!({})),
    security(("token" = ["admin"])),
    responses((status = OK, body = BucketCheck)),
))]
async fn check_bucket(call: Call, Json(request): Json<BucketCheckRequest>) -> Result<Json<BucketCheck>, Problem> {
    let (outcomes, comparison) = tokio::join!(
        biased;
        Box::pin(probe::try_operations(&call.session)),
        Box::pin(bucket::check(&call.session, request.delete_unknown)),
    );
    let operations: Vec<TriedOperation> = outcomes?.into_iter().map(tried_operation).collect();
    let comparison = comparison.map_err(|error| explain(error, &operations))?;
    let ownership = call.gateway.bucket_owner().confirm().await;

    // Only the nodes' reports tell that an object is corrupt, or that the leader cannot write the marker.
    let may_hide_cause = matches!(ownership, Ok(()) | Err(NotOwner::Unconfirmed));
    let mut status = BucketStatus { missing_objects: comparison.faulty.len() as u64, ..status(&call, ownership).await };
    if may_hide_cause {
        let inventory = call.management.reports.inventory(&call.session).await;
        let mut problems = inventory.reports.nodes.values().filter_map(|report| report.bucket_problem.as_ref());

        status.reason = problems.find_map(|problem| reason_of(problem, &status)).or(status.reason);
    }

    let describe = |(needed, actual_bytes): &(NeededObject, Option<u64>)| FaultyObject {
        name: needed.object.id.name(),
        channel: needed.channel.as_ref().to_owned(),
        first_sequence: needed.sequences.start,
        next_sequence: needed.sequences.end,
        expected_bytes: needed.object.bytes(),
        actual_bytes: *actual_bytes,
    };
    let incomplete = comparison.incomplete_backups.iter().rev().take(LISTED_OBJECTS);
    Ok(Json(BucketCheck {
        status,
        operations,
        faulty_count: comparison.faulty.len() as u64,
        faulty: comparison.faulty.iter().take(LISTED_OBJECTS).map(describe).collect(),
        unknown_count: comparison.unknown.len() as u64,
        unknown_bytes: comparison.unknown.values().sum(),
        unknown: comparison.unknown.keys().take(LISTED_OBJECTS).cloned().collect(),
        incomplete_backups: incomplete.map(|(id, gap)| format!("backup {id} is incomplete: {gap}")).collect(),
        kept_for_backups: comparison.kept_for_backups as u64,
        deleted: comparison.deleted as u64,
    }))
}

fn tried_operation((operation, outcome): (Operation, Outcome)) -> TriedOperation {
    TriedOperation {
        name: operation.name().to_owned(),
        retained: outcome == Outcome::Retained,
        failure: if let Outcome::Failed(failure) = outcome { Some(failure) } else { None },
    }
}

/// Replaces the error of a request to the bucket with that of a tried operation, which says what to do.
fn explain(error: BucketOperationError, operations: &[TriedOperation]) -> Problem {
    match operations.iter().find_map(TriedOperation::problem) {
        Some(problem) if matches!(error, BucketOperationError::Bucket(_)) => Problem::unavailable(problem),
        _ => error.into(),
    }
}

/// Returns why a node's problem fails a check, if it does.
fn reason_of(problem: &BucketProblem, status: &BucketStatus) -> Option<String> {
    match problem.kind {
        BucketProblemKind::Access if !status.nodes_without_access.is_empty() => Some(problem.cause.clone()),
        BucketProblemKind::Object => Some(format!("a read failed in the last minute: {}", problem.cause)),
        BucketProblemKind::Access | BucketProblemKind::Ownership => None,
    }
}

/// Makes this cluster the bucket's owner. Any other cluster stops writing to it and deleting from it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/bucket/adopt",
    tag = "cluster",
    security(("token" = ["admin"])),
    responses((status = OK, body = BucketStatus)),
))]
async fn adopt_bucket(call: Call) -> Result<Json<BucketStatus>, Problem> {
    let missing = Box::pin(bucket::adopt(&call.session)).await?;
    let ownership = call.gateway.bucket_owner().confirm().await;

    Ok(Json(BucketStatus { missing_objects: missing as u64, ..status(&call, ownership).await }))
}

async fn status(call: &Call, ownership: Result<(), NotOwner>) -> BucketStatus {
    let mut status = BucketStatus {
        url: call.gateway.bucket().map(|bucket| bucket.url().to_owned()),
        owned: ownership.is_ok(),
        reason: ownership.err().map(|reason| reason.to_string()),
        nodes_without_access: call.node_names().of_all(&call.gateway.bucket_owner().members_without_access()),
        missing_objects: call.management.backups.status().map_or(0, |status| status.missing_objects),
        ..BucketStatus::default()
    };

    let state_reader = call.gateway.state();
    status.retired_objects = state_reader.read_local(|state| state.packs().unused_objects().retired().len() as u64);

    let scan = state_reader.scan(Kind::EventsStore).for_each(|_, channel| {
        let sizes = Sizes::of(channel);
        status.local_bytes += sizes.stored;
        status.offloaded_bytes += sizes.offloaded;
        status.objects += channel.packs().object_count();
    });
    scan.await;
    status
}

/// Reports each problem with the bucket once, with the nodes that have it.
pub(super) fn findings(call: &Call, reports: &Reports, names: &NodeNames) -> Vec<Finding> {
    let mut nodes_by_problem = BTreeMap::<&BucketProblem, Vec<u64>>::new();
    for (node, report) in &reports.nodes {
        if let Some(problem) = &report.bucket_problem {
            nodes_by_problem.entry(problem).or_default().push(*node);
        }
    }

    let mut findings = Vec::new();
    for (problem, nodes) in nodes_by_problem {
        let noun = if nodes.len() == 1 { "Node" } else { "Nodes" };
        let nodes = names.of_all(&nodes).join(", ");

        // The cause may contain paths, addresses and channels.
        let cause = if call.is_admin() { problem.cause.as_str() } else { "see the log" };

        findings.push(match problem.kind {
            BucketProblemKind::Ownership => {
                let summary = format!("{noun} {nodes} may not write to the bucket: {}.", problem.cause);
                let advice = "Until then, there are no scheduled backups, and events stay on the disks.";
                finding(FindingCode::BucketNotOwned, Severity::Warning, summary, advice)
            }
            BucketProblemKind::Access => {
                let summary = format!("{noun} {nodes} cannot use the bucket: {cause}.");
                let advice = "Check the service and the `bucket` settings. Backups, offloading and reads of \
                              offloaded events may fail. Sends go on until the disks or quotas are full.";
                finding(FindingCode::BucketFailing, Severity::Warning, summary, advice)
            }
            BucketProblemKind::Object => {
                let summary = format!("{noun} {nodes} could not read offloaded events in the last minute: {cause}.");
                let advice = "Consumers stop at those events. Restore the object, or move their offsets past it.";
                finding(FindingCode::BucketFailing, Severity::Error, summary, advice)
            }
        });
    }
    findings
}

impl From<BucketOperationError> for Problem {
    fn from(error: BucketOperationError) -> Self {
        let text = error.to_string();
        match error {
            BucketOperationError::Session(error) => error.into(),
            BucketOperationError::Unavailable(error) => error.into(),
            BucketOperationError::Bucket(_)
            | BucketOperationError::Backup(_)
            | BucketOperationError::NotOwner(NotOwner::Bucket(_) | NotOwner::Unconfirmed) => Self::unavailable(text),
            BucketOperationError::NotOwner(_) => Self::conflict(text),
        }
    }
}
