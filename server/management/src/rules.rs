//! Listing and changing channel rules.
//!
//! A rule from the API is a catalog document. A rule for the same kind and pattern in any member's configuration file
//! shadows it, and is never changed from here.

use std::collections::BTreeMap;

use kubemq_broker::Kind;
use kubemq_broker::limits::MAX_DOCUMENT_BYTES;
use kubemq_node::catalog::Catalog;
use kubemq_node::maintenance::shared_rules::rules_of_members;
use kubemq_node::session::{Error, Gateway, Session};
use kubemq_node::types::rules::Rule;

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::state::catch_up;

/// The max number of rules in the catalog. Each change of one makes every node check all of them again.
pub const MAX_STORED_RULES: usize = 1000;

/// A rule and where it is defined.
#[derive(Clone, Debug)]
pub struct RuleView {
    /// The rule: that of a file, if one has it.
    pub rule: Rule,
    /// Whether a member's configuration file has it.
    pub is_in_file: bool,
    /// Whether the members' files disagree about it.
    pub differs: bool,
    /// The revision of the catalog's rule for this kind and pattern, if there is one.
    pub revision: Option<u64>,
}

/// An admin's permission to change the rule for one kind and pattern.
pub struct RuleChange<'a> {
    session: &'a Session,
    document: String,
    stored_rules: usize,
    /// The rule as it is now, if it exists.
    pub current: Option<RuleView>,
}

/// Returns the rules of all members, by kind and pattern.
fn all_views(gateway: &Gateway) -> BTreeMap<(Kind, String), RuleView> {
    let sets = rules_of_members(gateway.replica());
    let mut views = BTreeMap::new();
    let scope = |rule: &Rule| (rule.kind(), rule.pattern().to_owned());
    for rule in sets.iter().flat_map(|set| set.file_rules()) {
        views.entry(scope(rule)).or_insert_with(|| {
            let differs = sets.len() > 1 && !sets.iter().all(|set| set.file_rules().contains(rule));
            RuleView { rule: rule.clone(), is_in_file: true, differs, revision: None }
        });
    }
    for (rule, revision) in sets.iter().take(1).flat_map(|own| own.stored_rules()) {
        let stored = || RuleView { rule: rule.clone(), is_in_file: false, differs: false, revision: None };
        views.entry(scope(rule)).or_insert_with(stored).revision = Some(*revision);
    }
    views
}

/// Returns the rules whose patterns the caller could see as the names of channels, and whether the list is stale.
pub async fn list(session: &Session) -> (Vec<RuleView>, bool) {
    let is_stale = !catch_up(session.gateway()).await;
    let views = all_views(session.gateway()).into_values();
    (views.filter(|view| session.may_see(view.rule.kind(), view.rule.pattern())).collect(), is_stale)
}

/// Begins a change of the rule for a kind and a pattern, on the cluster's current rules.
///
/// # Errors
///
/// If the caller is not an admin, there is no leader, or not all members are upgraded.
pub async fn change<'a>(session: &'a Session, kind: Kind, pattern: &str) -> Result<RuleChange<'a>, ManagementError> {
    session.require_admin()?;
    let replica = session.gateway().replica();
    replica.read(|_| ()).await?;
    if !replica.rules().are_supported() {
        return Err(Error::RulesNotSupported.into());
    }
    Ok(RuleChange {
        session,
        document: Rule::document_name(kind, pattern),
        stored_rules: replica.rules().current().stored_rules().len(),
        current: all_views(session.gateway()).remove(&(kind, pattern.to_owned())),
    })
}

impl RuleChange<'_> {
    /// Returns the revision of the rule in the catalog, or 0 if there is none.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.current.as_ref().and_then(|view| view.revision).unwrap_or(0)
    }

    /// Checks that `rule`, which has this change's kind and pattern, could be stored.
    ///
    /// # Errors
    ///
    /// If a file has the rule, or a limit is reached.
    pub fn check_put(&self, rule: &Rule) -> Result<(), ManagementError> {
        match &self.current {
            Some(view) if view.is_in_file => return Err(defined_in_a_file(&view.rule)),
            None if self.stored_rules >= MAX_STORED_RULES => {
                return Err(ManagementError::Conflict(format!(
                    "there are already {MAX_STORED_RULES} rules from the API: delete one, or cover several channels \
                     with a pattern"
                )));
            }
            _ => {}
        }
        if serde_json::to_vec(rule.spec()).is_ok_and(|json| json.len() > MAX_DOCUMENT_BYTES) {
            return Err(ManagementError::invalid("/spec", format!("is larger than {MAX_DOCUMENT_BYTES} bytes")));
        }
        Ok(())
    }

    /// Stores a rule unless it is unchanged, and returns its revision. With `expected`, the stored rule must still have
    /// that revision, where 0 means that there must be none.
    ///
    /// # Errors
    ///
    /// As [`Self::check_put`], and if nothing was written or the outcome is unknown.
    pub async fn put(&self, rule: &Rule, expected: Option<u64>) -> Result<u64, ManagementError> {
        self.check_put(rule)?;
        let action = match &self.current {
            Some(view) if view.rule == *rule => return Ok(self.revision()),
            Some(_) => "rule.update",
            None => "rule.create",
        };
        let event = AuditEvent::new(action, &self.document).with("spec", rule.spec());
        audit::put_document(self.session, &self.document, expected, Some(rule.spec()), event).await?;
        Ok(Catalog::new(self.session.gateway().replica()).documents().revision(&self.document))
    }

    /// Checks that the rule could be deleted, and returns it.
    ///
    /// # Errors
    ///
    /// If it does not exist, or only a file has it.
    pub fn check_delete(&self) -> Result<&RuleView, ManagementError> {
        match &self.current {
            Some(view) if view.revision.is_some() => Ok(view),
            Some(view) => Err(defined_in_a_file(&view.rule)),
            None => Err(ManagementError::NotFound("there is no rule for this kind and pattern".to_owned())),
        }
    }

    /// Deletes the rule from the catalog, also if a file shadows it. `expected` is as for [`Self::put`].
    ///
    /// # Errors
    ///
    /// As [`Self::check_delete`], and if nothing was written or the outcome is unknown.
    pub async fn delete(&self, expected: Option<u64>) -> Result<(), ManagementError> {
        self.check_delete()?;
        let event = AuditEvent::new("rule.delete", &self.document);
        Ok(audit::put_document::<()>(self.session, &self.document, expected, None, event).await?)
    }
}

fn defined_in_a_file(rule: &Rule) -> ManagementError {
    let kind = rule.kind().name();
    let pattern = rule.pattern();
    ManagementError::Conflict(format!("the rule for {kind} {pattern} is in a node's configuration: change it there"))
}

#[cfg(test)]
mod tests {
    use futures_util::future::try_join_all;
    use kubemq_broker::CATALOG_LEVEL;
    use kubemq_node::node::{Node, Options};
    use kubemq_node::session::{Caller, Role};
    use kubemq_storage::fs::MemoryDisk;
    use serde_json::json;

    use super::*;
    use crate::start::tests::{options, start, start_with};

    fn admin(node: &Node) -> Session {
        node.gateway().session(Caller { role: Role::Admin, ..Caller::default() })
    }

    fn rule(pattern: &str, tag: &str) -> Rule {
        let spec = json!({"orderBy": format!("tags.{tag}")});
        Rule::new("queues", pattern, spec.as_object().unwrap().clone()).unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_number_and_size_of_stored_rules_are_limited() {
        let (node, _) = start(&MemoryDisk::default()).await;
        let session = admin(&node);
        let catalog = Catalog::new(node.replica());
        let first = rule("0", "k");
        let names: Vec<String> =
            (1..MAX_STORED_RULES).map(|n| Rule::document_name(Kind::Queue, &n.to_string())).collect();
        try_join_all(names.iter().map(|name| catalog.put(name, None, Some(first.spec())))).await.unwrap();
        let put = async |rule: Rule| change(&session, Kind::Queue, rule.pattern()).await?.put(&rule, None).await;
        put(first).await.unwrap();
        put(rule("0", "other")).await.expect("a rule can still be replaced");
        assert!(matches!(put(rule("more", "k")).await, Err(ManagementError::Conflict(_))));
        let large = put(rule("0", &"k".repeat(MAX_DOCUMENT_BYTES))).await;
        assert!(matches!(large, Err(ManagementError::Invalid { field: "/spec", .. })));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rules_cannot_be_stored_before_the_upgrade() {
        let (node, _) =
            start_with(Options { protocol: CATALOG_LEVEL, ..options() }, Default::default(), &MemoryDisk::default())
                .await;
        let error = change(&admin(&node), Kind::Queue, "q").await.err();
        assert_eq!(error, Some(Error::RulesNotSupported.into()));
        node.stop().await;
    }
}
