//! Compares the definitions that a request wants with the stored ones.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kubemq_access::users::StoredUser;
use kubemq_api::{Definition, DefinitionAction, DefinitionChange, DefinitionType, FieldChange, ScheduleSpec, UserSpec};
use ring::digest::{SHA256, digest};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::prefix::Share;
use super::snapshot::{self, Key, Snapshot, definitions};
use super::specs::{self, Spec};
use super::validate::{self, Errors};
use super::{Call, Problem};

/// The change of one definition.
pub(super) struct Change {
    pub(super) key: Key,
    /// The position of its item in the request, if it has one.
    pub(super) index: Option<usize>,
    /// What it will be, in the order in which the request wrote it. `None` deletes it.
    pub(super) spec: Option<Spec>,
    pub(super) password: Option<String>,
    /// The document to store. Validation sets this and the fields below.
    pub(super) document: Option<Value>,
    pub(super) has_new_password: bool,
    pub(super) warning: Option<String>,
}

/// Valid changes, by type and name.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) changes: Vec<Change>,
    /// The number of items of the request that need no change.
    pub(super) unchanged: u64,
    /// Why definitions stay that the request lacks.
    pub(super) kept: Vec<String>,
}

impl Change {
    fn new(key: Key, spec: Option<Spec>) -> Self {
        Self { key, index: None, spec, password: None, document: None, has_new_password: false, warning: None }
    }

    fn fields(&self, snapshot: &Snapshot) -> Vec<FieldChange> {
        let kind = self.key.kind;
        let before = snapshot.stored.get(&self.key).map(|stored| &stored.spec);
        let after = self.spec.as_ref().map(|spec| specs::normalize(kind, json!(spec))).unwrap_or_default();

        let mut fields = specs::differences(kind, before.unwrap_or(&Spec::new()), &after);
        if self.has_new_password {
            let before = before.map(|_| "(old)".to_owned());
            fields.push(FieldChange { path: "password".to_owned(), before, after: Some("(new)".to_owned()) });
        }
        fields
    }

    fn has_effect(&self, snapshot: &Snapshot) -> bool {
        self.spec.is_none() || !snapshot.stored.contains_key(&self.key) || !self.fields(snapshot).is_empty()
    }

    /// Returns whether the definition is a user who is an admin after the change.
    fn leaves_admin(&self, snapshot: &Snapshot) -> bool {
        self.spec.as_ref().is_some_and(|spec| is_admin(snapshot, &self.key, spec))
    }

    fn removes_admin(&self, snapshot: &Snapshot) -> bool {
        let was_admin = snapshot.stored.get(&self.key).is_some_and(|it| is_admin(snapshot, &self.key, &it.spec));
        was_admin && !self.leaves_admin(snapshot)
    }
}

fn is_admin(snapshot: &Snapshot, key: &Key, spec: &Spec) -> bool {
    key.kind == DefinitionType::User && snapshot.admins.is_admin(&key.name, &specs::rights(spec).groups)
}

fn has_password(snapshot: &Snapshot, key: &Key) -> bool {
    let user = snapshot.stored.get(key).and_then(|stored| <StoredUser>::deserialize(&stored.document).ok());

    user.is_some_and(|user| user.verifiers.has_password())
}

impl Plan {
    /// Returns the changes after which the cluster has these definitions, or all that is wrong with them.
    pub(super) async fn to_apply(
        call: &Call,
        snapshot: &Snapshot,
        items: Vec<Definition>,
        prunes: bool,
    ) -> Result<Self, Problem> {
        let count = items.len();
        let mut plan = Self::default();
        let mut errors = Errors::default();
        let mut listed = BTreeSet::new();

        for (index, Definition { kind, name, spec, password }) in items.into_iter().enumerate() {
            let key = Key { kind, name };
            if !listed.insert(key.clone()) {
                errors.add(Some(index), Problem::invalid("/name", "is defined twice"))?;
                continue;
            }

            match wanted_spec(call, snapshot, &key, spec, password.is_some()) {
                Ok(spec) => plan.changes.push(Change { index: Some(index), password, ..Change::new(key, Some(spec)) }),
                Err(problem) => errors.add(Some(index), problem)?,
            }
        }
        plan.changes.retain(|change| change.password.is_some() || change.has_effect(snapshot));

        if prunes {
            plan.remove(snapshot, |key| !listed.contains(key) && !snapshot.in_files.contains_key(key));
            plan.keep_callers_access(snapshot);
        }
        plan.protect_admins(snapshot, &mut errors)?;
        plan.finish(call, snapshot, errors).await?;

        plan.unchanged = (count - plan.changes.iter().filter(|change| change.index.is_some()).count()) as u64;
        Ok(plan)
    }

    /// Returns the changes that remove all that belongs to the snapshot's prefix.
    pub(super) async fn to_remove(call: &Call, snapshot: &Snapshot) -> Result<Self, Problem> {
        let mut plan = Self::default();
        plan.remove(snapshot, |_| true);
        plan.finish(call, snapshot, Errors::default()).await?;
        Ok(plan)
    }

    /// Removes the request's share of the selected definitions.
    fn remove(&mut self, snapshot: &Snapshot, is_selected: impl Fn(&Key) -> bool) {
        for (key, stored) in snapshot.stored.iter().filter(|(key, _)| is_selected(key)) {
            match snapshot.share(key, stored) {
                Share::Whole => self.changes.push(Change::new(key.clone(), None)),
                Share::Part { own, rest } if own != UserSpec::default() => {
                    self.changes.push(Change::new(key.clone(), Some(specs::of_rights(&rest))));
                }
                Share::Part { .. } | Share::None => {}
            }
        }
    }

    fn keep_callers_access(&mut self, snapshot: &Snapshot) {
        self.keep("the caller's own access depends on it", |Change { key, .. }| match key.kind {
            DefinitionType::User => snapshot.admins.is_caller(&key.name),
            DefinitionType::Group => snapshot.admins.is_callers_group(&key.name),
            _ => false,
        });
    }

    /// Drops the selected ones among the changes that only pruning makes.
    fn keep(&mut self, reason: &str, is_selected: impl Fn(&Change) -> bool) {
        for change in self.changes.extract_if(.., |change| change.index.is_none() && is_selected(change)) {
            self.kept.push(format!("{} is not pruned, because {reason}", change.key));
        }
    }

    /// Keeps the caller an admin, and the cluster from losing its last one.
    fn protect_admins(&mut self, snapshot: &Snapshot, errors: &mut Errors) -> Result<(), Problem> {
        if snapshot.admins.need_a_stored_user() && !self.leaves_an_admin(snapshot) {
            self.keep("no admin would be left", |change| change.removes_admin(snapshot));
        }

        let is_none_left = snapshot.admins.need_a_stored_user() && !self.leaves_an_admin(snapshot);
        for change in self.changes.iter().filter(|change| change.removes_admin(snapshot)) {
            let reason = if snapshot.admins.is_caller(&change.key.name) {
                "would take the caller's own admin rights away: keep the group, or apply this as another admin"
            } else if is_none_left {
                "would leave no admin: keep the group, or make another user with a password an admin"
            } else {
                continue;
            };
            errors.add(change.index, Problem::invalid("/spec/groups", reason))?;
        }
        Ok(())
    }

    /// Returns whether an admin can log in after the changes.
    fn leaves_an_admin(&self, snapshot: &Snapshot) -> bool {
        let changed: BTreeSet<&Key> = self.changes.iter().map(|change| &change.key).collect();
        let mut unchanged = snapshot.stored.iter().filter(|(key, _)| !changed.contains(key));
        let can_log_in = |change: &Change| change.password.is_some() || has_password(snapshot, &change.key);

        unchanged.any(|(key, stored)| is_admin(snapshot, key, &stored.spec) && has_password(snapshot, key))
            || self.changes.iter().any(|change| change.leaves_admin(snapshot) && can_log_in(change))
    }

    async fn finish(&mut self, call: &Call, snapshot: &Snapshot, mut errors: Errors) -> Result<(), Problem> {
        Box::pin(validate::all(call, snapshot, &mut self.changes, &mut errors)).await?;
        errors.into_result()?;

        // Only validation tells whether a password is new.
        self.changes.retain(|change| change.password.is_none() || change.has_effect(snapshot));
        self.changes.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(())
    }

    /// Returns a digest of the changes, of the revisions that they replace, and of the ids of `channels`.
    pub(super) fn id(&self, snapshot: &Snapshot, channels: &[u64]) -> String {
        let describe =
            |Change { key, spec, .. }: &Change| json!([key.kind, key.name, snapshot.origin(key).stored_revision, spec]);
        let prefix = snapshot.prefix.as_ref().map(ToString::to_string);
        let all = json!([prefix, self.changes.iter().map(describe).collect::<Value>(), channels]);

        URL_SAFE_NO_PAD.encode(digest(&SHA256, all.to_string().as_bytes()))
    }

    pub(super) fn describe(&self, snapshot: &Snapshot) -> Vec<DefinitionChange> {
        let describe = |change: &Change| {
            let Key { kind, name } = change.key.clone();
            let action = match change.spec {
                None => DefinitionAction::Delete,
                Some(_) if snapshot.stored.contains_key(&change.key) => DefinitionAction::Update,
                Some(_) => DefinitionAction::Create,
            };

            // The name says enough about a deleted definition, but not about whose grants go with it.
            let has_fields = change.spec.is_some() || matches!(kind, DefinitionType::User | DefinitionType::Group);
            let fields = if has_fields { change.fields(snapshot) } else { Vec::new() };
            DefinitionChange { kind, name, action, fields, warning: change.warning.clone() }
        };
        self.changes.iter().map(describe).collect()
    }
}

/// Fails unless the plan is the one that the caller has confirmed.
pub(super) fn check_id(current: &str, confirmed: &str) -> Result<(), Problem> {
    if current == confirmed {
        return Ok(());
    }
    let detail = "something has changed since the preview, so nothing was done; look at a new preview";
    Err(Problem::new(StatusCode::PRECONDITION_FAILED, detail))
}

/// Returns what the definition of an item should be. With a prefix, a user or a group keeps what belongs to other teams.
fn wanted_spec(call: &Call, snapshot: &Snapshot, key: &Key, spec: Spec, has_password: bool) -> Result<Spec, Problem> {
    if snapshot.in_files.contains_key(key) {
        let error = definitions(call, key.kind)?.kind().defined_in_a_file(&key.name);
        return Err(Problem::invalid("/name", error.to_string()));
    }
    if has_password && key.kind != DefinitionType::User {
        return Err(Problem::invalid("/password", "only a user has a password"));
    }

    let spec = match key.kind {
        DefinitionType::User | DefinitionType::Group => return wanted_rights(snapshot, key, specs::typed(&spec)?),
        DefinitionType::Schedule => object(json!(specs::typed::<ScheduleSpec>(&spec)?)),
        DefinitionType::Rule | DefinitionType::Binding | DefinitionType::Quota => spec,
    };

    let Some(prefix) = &snapshot.prefix else { return Ok(spec) };
    if snapshot.stored.get(key).is_some_and(|stored| matches!(snapshot.share(key, stored), Share::None)) {
        let detail = format!("one of this name exists, and does not belong to the prefix {prefix}");
        return Err(Problem::invalid("/name", detail));
    }
    // The channels of a binding are known once it is validated.
    if key.kind != DefinitionType::Binding {
        validate::check_owner(snapshot, key, &snapshot::channels(key, &spec).endpoints)?;
    }
    Ok(spec)
}

fn wanted_rights(snapshot: &Snapshot, key: &Key, mut rights: UserSpec) -> Result<Spec, Problem> {
    if key.kind == DefinitionType::Group && !rights.groups.is_empty() {
        return Err(Problem::invalid("/spec/groups", "only a user can be in a group"));
    }
    let Some(prefix) = &snapshot.prefix else { return Ok(object(json!(rights))) };

    if let Some(index) = rights.grants.iter().position(|grant| !prefix.has_channel(&grant.pattern)) {
        return Err(Problem::invalid(format!("/spec/grants/{index}/pattern"), format!("must start with {prefix}")));
    }
    if let Some(index) = rights.groups.iter().position(|group| !snapshot.has_group(group)) {
        let team = prefix.team();
        let detail = format!("a team's group is named {team} or {prefix}NAME, and is not in `api.admins`");
        return Err(Problem::invalid(format!("/spec/groups/{index}"), detail));
    }

    let rest = match snapshot.stored.get(key).map(|stored| (stored, snapshot.share(key, stored))) {
        Some((stored, Share::None)) => specs::rights(&stored.spec),
        Some((_, Share::Part { rest, .. })) => rest,
        Some((_, Share::Whole)) | None => UserSpec::default(),
    };
    rights.groups.extend(rest.groups);
    rights.grants.extend(rest.grants);
    Ok(object(json!(rights)))
}

fn object(value: Value) -> Spec {
    if let Value::Object(fields) = value { fields.into_iter().collect() } else { Spec::new() }
}
