//! The definitions of all types as one request sees them.

use std::collections::BTreeMap;
use std::fmt;

use kubemq_api::{DefinitionType, UserSpec};
use kubemq_broker::Feature;
use kubemq_connectors::circles::LocalChannels;
use kubemq_management::definitions::{Definitions, Origin};
use kubemq_management::state::require_feature;
use serde_json::{Value, json};

use super::admins::Admins;
use super::prefix::{Prefix, Share};
use super::specs::{self, Spec};
use super::{Call, Problem};
use crate::api::bindings::local;

/// Names a definition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) kind: DefinitionType,
    pub(super) name: String,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {}", self.kind.name(), self.name)
    }
}

/// A definition from the API.
pub(super) struct Stored {
    /// In normal form.
    pub(super) spec: Spec,
    pub(super) document: Value,
    pub(super) revision: u64,
    /// Those of a binding are known only if the request has a prefix.
    pub(super) channels: LocalChannels,
}

/// The definitions as of the start of a request, and the prefix that it is limited to.
pub(super) struct Snapshot {
    pub(super) stored: BTreeMap<Key, Stored>,
    /// The definitions in the nodes' files, with their channels unless only other nodes have them.
    pub(super) in_files: BTreeMap<Key, Option<LocalChannels>>,
    pub(super) prefix: Option<Prefix>,
    pub(super) admins: Admins,
}

/// Returns the definitions of one type.
pub(super) fn definitions(call: &Call, kind: DefinitionType) -> Result<&Definitions, Problem> {
    let management = &call.management;
    Ok(match kind {
        DefinitionType::Rule => &management.rules,
        DefinitionType::Schedule => &management.schedules.definitions,
        DefinitionType::Binding => local(call)?.definitions(),
        DefinitionType::Quota => &management.quotas,
        DefinitionType::Group => &management.user_groups,
        DefinitionType::User => &management.users,
    })
}

pub(super) fn unreadable(key: &Key) -> Problem {
    Problem::conflict(format!("this node cannot read {key}; upgrade it"))
}

impl Snapshot {
    /// Reads the current definitions. Fails without a leader, and until all nodes are upgraded.
    pub(super) async fn read(call: &Call, prefix: Option<Prefix>) -> Result<Self, Problem> {
        // No definition needs a later protocol level than this.
        require_feature(&call.session, Feature::UserGroups).await?;

        let mut snapshot =
            Self { stored: BTreeMap::new(), in_files: BTreeMap::new(), prefix, admins: Admins::new(call) };
        for kind in DefinitionType::ALL {
            snapshot.add(call, kind)?;
        }
        if snapshot.prefix.is_some() {
            snapshot.add_binding_channels(call).await?;
        }
        Ok(snapshot)
    }

    fn add(&mut self, call: &Call, kind: DefinitionType) -> Result<(), Problem> {
        let definitions = definitions(call, kind)?;
        let view = definitions.view();

        for name in view.names() {
            let key = Key { kind, name: name.to_owned() };
            if view.origin(name).is_in_file {
                self.in_files.insert(key.clone(), channels_in_file(call, &key));
            }

            let Some(stored) = view.documents.get(&definitions.kind().key(name)) else { continue };
            let document: Value = serde_json::from_slice(&stored.value).map_err(|_| unreadable(&key))?;
            let spec = specs::of_document(kind, document.clone());
            let channels = channels(&key, &spec);
            self.stored.insert(key, Stored { spec, document, revision: stored.revision, channels });
        }
        Ok(())
    }

    async fn add_binding_channels(&mut self, call: &Call) -> Result<(), Problem> {
        let local = local(call)?.clone();
        let mut bindings: Vec<_> =
            self.stored.iter_mut().filter(|(key, _)| key.kind == DefinitionType::Binding).collect();
        let specs: Vec<(String, Spec)> = bindings.iter().map(|(key, it)| (key.name.clone(), it.spec.clone())).collect();

        // A binding that this node cannot read has no channels, and so belongs to a team by its name.
        let read_all = move || -> Vec<LocalChannels> {
            let read = specs.iter().map(|(name, spec)| local.read(name, spec));
            read.map(|read| read.map(|read| local.channels_of(&read.binding)).unwrap_or_default()).collect()
        };
        for ((_, stored), channels) in bindings.iter_mut().zip(call.blocking("binding-check", read_all).await?) {
            stored.channels = channels;
        }
        Ok(())
    }

    pub(super) fn origin(&self, key: &Key) -> Origin {
        let stored_revision = self.stored.get(key).map_or(0, |stored| stored.revision);
        Origin { is_in_file: self.in_files.contains_key(key), stored_revision }
    }

    /// Returns how much of a definition belongs to the request.
    pub(super) fn share(&self, key: &Key, stored: &Stored) -> Share {
        let Some(prefix) = &self.prefix else { return Share::Whole };
        if !matches!(key.kind, DefinitionType::User | DefinitionType::Group) {
            return if prefix.owns(&key.name, &stored.channels.endpoints) { Share::Whole } else { Share::None };
        }

        let all = specs::rights(&stored.spec);
        let is_admin = key.kind == DefinitionType::User && self.admins.is_admin(&key.name, &all.groups);
        let (own_groups, other_groups) = all.groups.into_iter().partition(|group| self.has_group(group));
        let (own_grants, other_grants) = all.grants.into_iter().partition(|grant| prefix.has_channel(&grant.pattern));
        let own = UserSpec { groups: own_groups, grants: own_grants };
        let rest = UserSpec { groups: other_groups, grants: other_grants };

        let has_name = prefix.has_name(&key.name);
        let may_have_other_rights = key.kind == DefinitionType::User && self.admins.has_policy() && !has_name;
        if own == UserSpec::default() && !has_name {
            Share::None
        } else if rest == UserSpec::default() && !is_admin && !may_have_other_rights {
            Share::Whole
        } else {
            Share::Part { own, rest }
        }
    }

    /// Returns whether the membership in a group belongs to the request. A team neither makes nor unmakes admins.
    pub(super) fn has_group(&self, group: &str) -> bool {
        self.prefix.as_ref().is_none_or(|prefix| prefix.has_name(group) && !self.admins.is_admin_group(group))
    }
}

/// Returns the channels that the spec of a rule, a schedule or a quota names.
pub(super) fn channels(key: &Key, spec: &Spec) -> LocalChannels {
    let text = |value: Option<&Value>| Vec::from_iter(value.and_then(Value::as_str).map(|it| it.trim().to_owned()));

    match key.kind {
        DefinitionType::Rule => LocalChannels {
            endpoints: Vec::from_iter(key.name.split_once('/').map(|(_, pattern)| pattern.to_owned())),
            side_channels: text(spec.get("deadLetterQueue")),
        },
        DefinitionType::Schedule => LocalChannels {
            endpoints: text(spec.get("channel")),
            side_channels: text(spec.get("message").and_then(|message| message.pointer("/policy/deadLetterQueue"))),
        },
        DefinitionType::Quota => {
            let patterns = spec.get("channels").and_then(Value::as_array).into_iter().flatten();
            LocalChannels { endpoints: patterns.flat_map(|it| text(Some(it))).collect(), side_channels: Vec::new() }
        }
        DefinitionType::Binding | DefinitionType::Group | DefinitionType::User => LocalChannels::default(),
    }
}

/// Returns the channels of a definition in this node's files.
fn channels_in_file(call: &Call, key: &Key) -> Option<LocalChannels> {
    let spec = match key.kind {
        DefinitionType::Rule => {
            let rules = call.gateway.state().rules().current();
            let (kind, pattern) = key.name.split_once('/')?;
            let rule = rules.file_rules().iter().find(|rule| rule.kind().name() == kind && rule.pattern() == pattern);
            json!(rule.map(|rule| rule.spec()))
        }
        DefinitionType::Schedule => {
            let schedules = call.management.schedules.file.borrow();
            json!(schedules.iter().find(|schedule| schedule.name() == key.name)?.spec())
        }
        DefinitionType::Binding => {
            let local = local(call).ok()?;
            return Some(local.channels_of(&local.find(&key.name)?));
        }
        DefinitionType::Quota | DefinitionType::Group | DefinitionType::User => return None,
    };
    Some(channels(key, &specs::normalize(key.kind, spec)))
}
