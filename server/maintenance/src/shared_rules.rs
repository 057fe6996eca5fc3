//! The rules in the members' files. Where a rule removes messages, the most generous one among the members applies, so
//! that one node with a wrong file does not delete data for all when it becomes the leader.

use std::sync::Arc;

use kubemq_policy::rules::{Rule, RuleSet, Rules};
use kubemq_replica::catalog::Catalog;

/// The kind of member document in which the management layer publishes the rules of a file.
pub const DOCUMENT: &str = "rules";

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
