//! Checks changes against the state that they produce together, and gives each its document.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use kubemq_access::users::StoredUser;
use kubemq_api::{DefinitionType, NewUser, Quota, UserGroup, UserGroupSpec, UserSpec};
use kubemq_bindings::Document;
use kubemq_broker::limits::{MAX_CATALOG_BYTES, MAX_DOCUMENTS};
use kubemq_connectors::config::api::InvalidField;
use kubemq_management::definitions::Kind;
use kubemq_policy::rules::{Rule, RuleSet};
use serde::Deserialize as _;
use serde_json::json;

use super::plan::Change;
use super::prefix::Share;
use super::snapshot::{Key, Snapshot, definitions, unreadable};
use super::specs::{self, Spec};
use super::{Call, Problem};
use crate::api::bindings::local;
use crate::api::definitions::Resource as _;
use crate::api::{rules, schedules, users};

/// The invalid fields of a request, each with its pointer.
#[derive(Default)]
pub(super) struct Errors(Vec<(String, String)>);

impl Errors {
    /// Adds the invalid fields of the item at `index`. Any other problem ends the request.
    pub(super) fn add(&mut self, index: Option<usize>, problem: Problem) -> Result<(), Problem> {
        let Some(index) = index else { return Err(problem) };

        for field in problem.into_fields()? {
            // What the item's own route has in its path is the item's name.
            let pointer = if field.pointer.starts_with('/') { &field.pointer } else { "/name" };
            self.0.push((format!("/items/{index}{pointer}"), field.detail));
        }
        Ok(())
    }

    pub(super) fn into_result(self) -> Result<(), Problem> {
        if self.0.is_empty() { Ok(()) } else { Err(Problem::all_invalid(self.0)) }
    }
}

/// Validates all changes. Fails only if that is not possible now, or if they exceed a limit together.
pub(super) async fn all(
    call: &Call,
    snapshot: &Snapshot,
    changes: &mut [Change],
    errors: &mut Errors,
) -> Result<(), Problem> {
    check_counts(call, snapshot, changes)?;
    let rules = check_rules(call, changes, errors)?;
    check_bindings(call, snapshot, changes, errors).await?;

    // Each password takes milliseconds on a thread of its own.
    let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let mut checks = Vec::new();
    for change in changes.iter_mut() {
        let index = change.index;
        checks.push(check_one(call, snapshot, &rules, change).map(move |result| (index, result)).boxed());
    }
    let mut results = stream::iter(checks).buffered(threads);
    while let Some((index, result)) = results.next().await {
        result.or_else(|problem| errors.add(index, problem))?;
    }
    drop(results);

    check_capacity(call, changes)
}

/// Fails unless a definition with these channels belongs to the request's prefix.
pub(super) fn check_owner(snapshot: &Snapshot, key: &Key, channels: &[String]) -> Result<(), Problem> {
    let Some(prefix) = snapshot.prefix.as_ref().filter(|prefix| !prefix.owns(&key.name, channels)) else {
        return Ok(());
    };

    let outside: Vec<&str> = channels.iter().map(String::as_str).filter(|name| !prefix.has_channel(name)).collect();
    let names = format!("{} or {prefix}NAME", prefix.team());
    let detail = if channels.is_empty() {
        format!("has no channel, so it belongs to the prefix {prefix} only if it is named {names}")
    } else if outside.len() < channels.len() {
        format!("also uses {}, so it belongs to the prefix {prefix} only if it is named {names}", outside.join(", "))
    } else {
        format!("{} does not start with the prefix {prefix}", outside.join(", "))
    };
    Err(Problem::invalid("/spec", detail))
}

fn check_counts(call: &Call, snapshot: &Snapshot, changes: &[Change]) -> Result<(), Problem> {
    for kind in DefinitionType::ALL {
        let of_kind = || changes.iter().filter(|change| change.key.kind == kind);
        let created = of_kind().filter(|change| !snapshot.stored.contains_key(&change.key)).count();
        if created == 0 {
            continue;
        }

        let deleted = of_kind().filter(|change| change.spec.is_none()).count();
        let total = snapshot.stored.keys().filter(|key| key.kind == kind).count() + created - deleted;
        let Kind { noun, max_stored, .. } = definitions(call, kind)?.kind();
        if total > *max_stored {
            let detail = format!("there would be {total} {noun}s, and the limit is {max_stored}; nothing was changed");
            return Err(Problem::conflict(detail));
        }
    }
    Ok(())
}

/// Fails if the catalog would reject some of the documents.
fn check_capacity(call: &Call, changes: &[Change]) -> Result<(), Problem> {
    let documents = call.gateway.catalog().documents();
    let sizes = documents.list("").map(|(name, document)| name.len() + document.value.len());
    let bytes_before: usize = sizes.sum();
    let count_before = documents.list("").count();

    let mut bytes = bytes_before;
    let mut count = count_before;
    for change in changes.iter().filter(|change| change.spec.is_none() || change.document.is_some()) {
        let name = definitions(call, change.key.kind)?.kind().key(&change.key.name);
        if let Some(old) = documents.get(&name) {
            bytes -= name.len() + old.value.len();
            count -= 1;
        }
        if let Some(new) = &change.document {
            bytes += name.len() + new.to_string().len();
            count += 1;
        }
    }

    if bytes > MAX_CATALOG_BYTES.max(bytes_before) || count > MAX_DOCUMENTS.max(count_before) {
        let limits = format!("{MAX_DOCUMENTS} documents and {} MiB", MAX_CATALOG_BYTES >> 20);
        return Err(Problem::conflict(format!("the catalog is limited to {limits}, so nothing was changed")));
    }
    Ok(())
}

/// Returns the rules that are in force after the changes.
fn check_rules(call: &Call, changes: &mut [Change], errors: &mut Errors) -> Result<RuleSet, Problem> {
    let current = call.gateway.state().rules().current();
    let mut rules = current.file_rules().to_vec();
    let mut changed = BTreeSet::new();

    for change in changes.iter_mut().filter(|change| change.key.kind == DefinitionType::Rule) {
        changed.insert(change.key.name.clone());
        match change.spec.as_ref().map(|spec| rules::parse(&change.key.name, spec)) {
            Some(Ok(rule)) => {
                change.document = Some(json!(rule.spec()));
                rules.push(rule);
            }
            Some(Err(problem)) => errors.add(change.index, problem)?,
            None => {}
        }
    }

    let stays = |rule: &&Rule| !changed.contains(&format!("{}/{}", rule.kind().name(), rule.pattern()));
    rules.extend(current.stored_rules().iter().filter(stays).cloned());
    Ok(RuleSet::default().with_file_rules(rules))
}

async fn check_bindings(
    call: &Call,
    snapshot: &Snapshot,
    changes: &mut [Change],
    errors: &mut Errors,
) -> Result<(), Problem> {
    let bindings: Vec<_> = changes.iter_mut().filter(|change| change.key.kind == DefinitionType::Binding).collect();
    if bindings.iter().all(|change| change.spec.is_none()) {
        return Ok(());
    }

    let local = local(call)?;
    let specs: Vec<_> = bindings.iter().map(|change| (change.key.name.clone(), change.spec.clone())).collect();
    let checker = local.clone();
    let mut results = call.blocking("binding-check", move || checker.validate_all(&specs)).await?;

    for change in bindings {
        let Some(result) = results.remove(&change.key.name) else { continue };
        let locate = |InvalidField { pointer, text }| (format!("/spec{pointer}"), text);
        let checked = result.map_err(|fields| Problem::all_invalid(fields.into_iter().map(locate))).and_then(|read| {
            check_owner(snapshot, &change.key, &local.channels_of(&read.binding).endpoints)?;
            Ok([read.missing_secrets, read.warnings].concat())
        });

        match checked {
            Ok(remarks) => {
                let mut spec = change.spec.clone().unwrap_or_default();
                spec.insert("name".to_owned(), change.key.name.as_str().into());
                change.document = Some(json!(Document { spec }));
                change.warning = (!remarks.is_empty()).then(|| remarks.join("; "));
            }
            Err(problem) => errors.add(change.index, problem)?,
        }
    }
    Ok(())
}

/// Validates a change that does not depend on others of its type.
async fn check_one(call: &Call, snapshot: &Snapshot, rules: &RuleSet, change: &mut Change) -> Result<(), Problem> {
    let Some(spec) = change.spec.clone() else { return Ok(()) };
    let name = change.key.name.as_str();
    let origin = snapshot.origin(&change.key);

    match change.key.kind {
        DefinitionType::Rule | DefinitionType::Binding => {}
        DefinitionType::Schedule => {
            let schedule = schedules::parse(name, specs::typed(&spec)?)?;
            let preview = call.management.schedules.preview_under(rules, &call.session, schedule, origin)?;
            change.document = Some(json!(preview.schedule.spec()));
        }
        DefinitionType::Quota => change.document = Some(Quota::validate(call, name, spec, origin).await?.0),
        DefinitionType::Group => {
            let spec = UserGroupSpec { grants: specs::rights(&spec).grants };
            change.document = Some(UserGroup::validate(call, name, spec, origin).await?.0);
        }
        DefinitionType::User => check_user(call, snapshot, change, &spec).await?,
    }
    Ok(change.document.as_ref().map_or(Ok(()), Kind::check_size)?)
}

async fn check_user(call: &Call, snapshot: &Snapshot, change: &mut Change, spec: &Spec) -> Result<(), Problem> {
    let name = change.key.name.as_str();
    let before = match snapshot.stored.get(&change.key) {
        Some(stored) => StoredUser::deserialize(&stored.document).map_err(|_| unreadable(&change.key))?,
        None => users::without_password(call)?,
    };

    if let Some(password) = &change.password {
        users::check_is_not_replaced(call, before.clone(), password).await?;
    }

    let request = NewUser { spec: specs::rights(spec), password: change.password.clone(), keep_previous: true };
    let user = users::change(call, name, Some(before.clone()), request).await?;
    change.has_new_password = user.verifiers != before.verifiers;
    if change.has_new_password {
        check_password_owner(snapshot, &change.key, &before)?;
    }

    if !user.verifiers.has_password() {
        change.warning = Some(format!("it cannot log in until it has a password: `kubemq users password {name}`"));
    } else if change.has_new_password && user.previous.is_some() {
        change.warning = Some(format!(
            "its old password stays valid; once no client uses it, run `kubemq users retire-password {name}`"
        ));
    }
    change.document = Some(json!(user));
    Ok(())
}

/// A team may give grants to any user, but changes only the passwords of its own.
fn check_password_owner(snapshot: &Snapshot, key: &Key, user: &StoredUser) -> Result<(), Problem> {
    let Some((prefix, stored)) = snapshot.prefix.as_ref().zip(snapshot.stored.get(key)) else { return Ok(()) };
    let all = specs::rights(&stored.spec);

    let is_own = match snapshot.share(key, stored) {
        Share::Whole => true,
        Share::Part { own, rest } => {
            prefix.has_name(&key.name) || !own.groups.is_empty() || rest == UserSpec::default()
        }
        Share::None => all == UserSpec::default(),
    };
    if (is_own || !user.verifiers.has_password()) && !snapshot.admins.is_admin(&key.name, &all.groups) {
        return Ok(());
    }

    let detail = format!(
        "is not the current one, and the user has rights beyond the prefix {prefix}: remove it, or change it first with \
         `kubemq users password {}`",
        key.name
    );
    Err(Problem::invalid("/password", detail))
}
