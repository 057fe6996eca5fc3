//! Tells the other members which rules this node's file has. Where a rule removes messages, the most generous one among
//! the members applies, so that one node with a wrong file does not delete data for all when it becomes the leader.

use std::sync::Arc;
use std::time::Duration;

use crate::catalog::Catalog;
use crate::replication::replica::Replica;
use crate::types::rules::{Rule, RuleSet};

/// The kind of member document that holds the rules of a file.
const DOCUMENT: &str = "rules";
/// How often a difference between the members' files is checked for the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps this node's file rules published and logs differences, until the node stops.
pub(crate) async fn publish_and_compare(replica: Replica) {
    let catalog = Catalog::new(&replica);
    let publish = async {
        loop {
            let rules = replica.rules().current();
            let file = rules.file_rules().to_vec();
            tokio::select! {
                biased;
                () = replica.rules().replaced(&rules) => {}
                () = catalog.keep_published(DOCUMENT, &file) => {}
            }
        }
    };
    let compare = async {
        let mut logged = Vec::new();
        loop {
            replica.runtime().clock.sleep(CHECK_INTERVAL).await;
            let members = members_with_other_rules(&replica);
            if !members.is_empty() && members != logged {
                tracing::warn!(
                    ?members,
                    "other members have different `channels` rules in their configuration files, so messages are \
                     treated differently depending on the node; give all members the same rules"
                );
            }
            logged = members;
        }
    };
    tokio::join!(publish, compare);
}

/// Returns the ids of the members whose files have other rules than this node's.
#[must_use]
pub fn members_with_other_rules(replica: &Replica) -> Vec<u64> {
    other_files(replica, &replica.rules().current()).map(|(member, _)| member).collect()
}

/// Returns the rules that are in force on this node, and then those on each member whose file differs.
pub fn rules_of_members(replica: &Replica) -> Vec<Arc<RuleSet>> {
    let own = replica.rules().current();
    let others = other_files(replica, &own).map(|(_, file)| Arc::new(own.with_file_rules(file)));
    [Arc::clone(&own)].into_iter().chain(others).collect()
}

fn other_files<'a>(replica: &Replica, own: &'a RuleSet) -> impl Iterator<Item = (u64, Vec<Rule>)> + use<'a> {
    let node = replica.node();
    let own = own.file_rules();
    // The order of the rules in a file does not matter.
    let is_same =
        move |file: &[Rule]| file.len() == own.len() && (file == own || file.iter().all(|rule| own.contains(rule)));
    let files = Catalog::new(replica).of_members::<Vec<Rule>>(DOCUMENT).into_iter();
    files.filter(move |(member, file)| *member != node && !is_same(file))
}
