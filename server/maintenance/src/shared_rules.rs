//! The rules in the members' files. Where a rule removes messages, the most generous one among the members applies, so
//! that one node with a wrong file does not delete data for all when it becomes the leader.

use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_policy::rules::{Rule, RuleSet, Rules};
use kubemq_replica::Replica;
use kubemq_replica::catalog::Catalog;
use parking_lot::Mutex;

/// The kind of member document in which the management layer publishes the rules of a file.
pub const DOCUMENT: &str = "rules";

/// Remembers a value that is derived from this node's rules and from documents of the members. Reading those again for
/// each channel would cost the product of channels and rules.
pub(crate) struct Derived<T>(Mutex<Option<(Sources, T)>>);

struct Sources {
    own: Arc<RuleSet>,
    revisions: Vec<Vec<(u64, u64)>>,
}

impl<T> Default for Derived<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> Derived<T> {
    /// Returns the last value, unless the rules or the member documents of these `kinds` have changed since.
    pub(crate) fn get(&self, catalog: &Catalog, rules: &Rules, kinds: &[&str], derive: impl FnOnce() -> T) -> T {
        // These are read first, so that a change during `derive` makes its result outdated.
        let own = rules.current();
        let revisions: Vec<_> = kinds.iter().map(|kind| catalog.member_revisions(kind)).collect();

        let mut last = self.0.lock();
        last.take_if(|(known, _)| !Arc::ptr_eq(&known.own, &own) || known.revisions != revisions);
        last.get_or_insert_with(|| (Sources { own, revisions }, derive())).1.clone()
    }
}

/// The rules of all members, as this node knows them.
pub struct MemberRules {
    catalog: Catalog,
    rules: Rules,
    sets: Derived<Vec<Arc<RuleSet>>>,
}

impl MemberRules {
    /// Returns the rules that `replica` knows.
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self { catalog: Catalog::new(replica), rules: replica.rules().clone(), sets: Derived::default() }
    }

    /// Returns the [sets](rules_of_members) that are in force now.
    pub(crate) fn current(&self) -> Vec<Arc<RuleSet>> {
        self.sets.get(&self.catalog, &self.rules, &[DOCUMENT], || rules_of_members(&self.catalog, &self.rules))
    }

    /// Returns the queue that the expired messages of `queue` are moved to, or `None` if every member would drop them.
    #[must_use]
    pub fn expiry_queue(&self, queue: &str) -> Option<Arc<str>> {
        expiry_queue_under(&self.current(), queue)
    }
}

pub(crate) fn expiry_queue_under(members: &[Arc<RuleSet>], queue: &str) -> Option<Arc<str>> {
    members.iter().find_map(|rules| rules.resolve(Kind::Queue, queue)?.expiry_queue(queue))
}

/// Returns the rules that are in force on this node, and then those on each member whose file differs.
pub(super) fn rules_of_members(catalog: &Catalog, rules: &Rules) -> Vec<Arc<RuleSet>> {
    let own = rules.current();
    // A member whose rules are too large for a document publishes `null`.
    let mut files = match catalog.of_all_members::<Option<Vec<Rule>>>(DOCUMENT) {
        Ok(files) => files,
        Err(error) => return vec![own, Arc::new(RuleSet::unknown(&error))],
    };

    files.remove(&catalog.node());
    let differing = files.into_values().flatten().filter(|file| file != own.file_rules());
    let others = differing.map(|file| Arc::new(own.with_file_rules(file)));
    [Arc::clone(&own)].into_iter().chain(others).collect()
}
