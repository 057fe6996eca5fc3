//! Writes the changes of a plan. Those of one step are proposed together, each with its own audit record.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};
use kubemq_api::DefinitionType;
use kubemq_broker::{OperationError, Outcome};

use super::plan::{Change, Plan};
use super::snapshot::{Snapshot, definitions};
use super::{Call, Problem, specs};
use crate::api::bindings::local;

/// How long a response waits for schedules and bindings to start. They also start without it.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(3);
/// For how many bindings it waits at once.
const CONCURRENT_WAITS: usize = 16;
/// What to do after a request that has made only some of its changes.
const REPEAT_ADVICE: &str = "Other changes may have been made: look at a new preview, and repeat the request to finish";

/// Applies a plan.
pub(super) async fn apply(call: &Call, snapshot: &Snapshot, plan: &Plan) -> Result<(), Problem> {
    // Users and groups change in one entry of the log, if they fit. If not, their order keeps a moved grant in force.
    let (mut rights, others): (Vec<&Change>, Vec<&Change>) =
        plan.changes.iter().partition(|change| matches!(change.key.kind, DefinitionType::Group | DefinitionType::User));
    rights.sort_by_cached_key(|change| {
        (change.spec.is_none(), takes_a_groups_grant(snapshot, change), change.key.kind == DefinitionType::User)
    });

    // Rules are deleted only once what replaces them is in force.
    let (last, mut first): (Vec<&Change>, Vec<&Change>) =
        others.into_iter().partition(|change| change.spec.is_none() && change.key.kind == DefinitionType::Rule);
    // Deletions make room, and a schedule or a binding finds its rules, quotas and grants in place.
    first.sort_by_key(|change| (change.spec.is_some(), sends_messages(change)));

    write(call, snapshot, &rights).await?;
    write(call, snapshot, &first).await?;
    write(call, snapshot, &last).await?;

    call.gateway.runtime().clock.timeout(EFFECT_TIMEOUT, wait_for_effects(call, plan)).await.ok();
    Ok(())
}

fn takes_a_groups_grant(snapshot: &Snapshot, change: &Change) -> bool {
    let Some((stored, spec)) = snapshot.stored.get(&change.key).zip(change.spec.as_ref()) else { return false };
    let mut both = specs::rights(spec);
    let after = specs::of_rights(&both);
    both.grants.extend(specs::rights(&stored.spec).grants);

    change.key.kind == DefinitionType::Group && specs::of_rights(&both) != after
}

pub(super) fn sends_messages(change: &Change) -> bool {
    matches!(change.key.kind, DefinitionType::Schedule | DefinitionType::Binding)
}

/// Commits changes in order. Fails if any is rejected, which does not undo the others.
pub(super) async fn write(call: &Call, snapshot: &Snapshot, changes: &[&Change]) -> Result<(), Problem> {
    if changes.is_empty() {
        return Ok(());
    }

    let mut operations = Vec::new();
    for Change { key, spec, document, .. } in changes {
        debug_assert_eq!(spec.is_some(), document.is_some(), "{key} was not validated");
        let origin = snapshot.origin(key);
        let expected = Some(origin.stored_revision);
        operations.push(definitions(call, key.kind)?.change(
            &call.session,
            &key.name,
            origin,
            document.as_ref(),
            expected,
        )?);
    }

    // Earlier steps may have been made, so no failure may claim that nothing was done.
    let outcomes = call.gateway.catalog().commit_all(&operations).await;
    let outcomes = outcomes.map_err(|error| unfinished(&error.to_string()))?;

    let mut failures = Vec::new();
    for (Change { key, .. }, outcome) in changes.iter().zip(outcomes) {
        match outcome {
            Outcome::Rejected(OperationError::Conflict) => failures.push(format!("{key} was changed in the meantime")),
            Outcome::Rejected(error) => failures.push(format!("{key} was rejected: {error}")),
            _ => {}
        }
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(Problem::conflict(format!("{}. {REPEAT_ADVICE}", failures.join("; "))))
}

/// Returns the problem of a request that could not make all its changes.
pub(super) fn unfinished(cause: &str) -> Problem {
    Problem::new(StatusCode::GATEWAY_TIMEOUT, format!("{cause}. {REPEAT_ADVICE}"))
}

async fn wait_for_effects(call: &Call, plan: &Plan) {
    let names = |kind: DefinitionType| -> BTreeSet<&str> {
        plan.changes.iter().filter(|change| change.key.kind == kind).map(|change| change.key.name.as_str()).collect()
    };

    let changed = names(DefinitionType::Schedule);
    if !changed.is_empty() {
        let schedules = &call.management.schedules;
        for view in schedules.all().iter().filter(|view| changed.contains(view.schedule.name())) {
            schedules.wait_for_leader_to_adopt(&view.schedule).await;
        }
    }

    let Ok(local) = local(call) else { return };
    let waits: Vec<_> = names(DefinitionType::Binding).into_iter().map(|name| local.wait_for_effect(name)).collect();
    stream::iter(waits).buffer_unordered(CONCURRENT_WAITS).count().await;
}
