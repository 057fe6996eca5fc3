//! Channel rules as [definitions](crate::definitions). A rule's name is `KIND/PATTERN`.
//!
//! The node itself holds the rules that are in force, because every send needs them.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::NEWEST_LEVEL;
use kubemq_gateway::{Gateway, Session};
use kubemq_policy::rules::{DOCUMENT_PREFIX, Rule};
use serde::Deserialize as _;
use serde_json::json;

use crate::definitions::{Definitions, Kind, Origin};
use crate::state::catch_up;

/// The max number of rules in the catalog. Each change of one makes every node check all of them again.
pub const MAX_STORED_RULES: usize = 1000;
/// How often a difference between the members' files is checked for the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How often the file's rules are compared with the protocol level. A new cluster has raised that before the first time.
const UPGRADE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A document is a rule's settings. A summary has the whole rules, because the leader applies other members' too.
pub const RULES: Kind = Kind {
    noun: "rule",
    prefix: DOCUMENT_PREFIX,
    pauses: None,
    progress: None,
    feature: None,
    max_stored: MAX_STORED_RULES,
    advice_at_limit: "cover several channels with a pattern",
    read_summary: |summary| {
        Some(Vec::<Rule>::deserialize(summary).ok()?.iter().map(|rule| (name_of(rule), json!(rule))).collect())
    },
    audit: |event, spec| event.with("spec", spec),
};

/// A rule and where it is defined.
#[derive(Clone, Debug)]
pub struct RuleView {
    /// The rule: that of a file, if one has it.
    pub rule: Rule,
    /// Where it comes from.
    pub origin: Origin,
    /// Whether the members' files disagree about it.
    pub differs: bool,
}

pub(crate) fn definitions(gateway: &Gateway) -> Definitions {
    let rules = gateway.state().rules().clone();
    Definitions::new(&RULES, gateway, move || json!(rules.current().file_rules()))
}

fn name_of(rule: &Rule) -> String {
    format!("{}/{}", rule.kind().name(), rule.pattern())
}

/// Returns the rules whose patterns the caller could see as the names of channels, and whether the list is stale.
pub async fn list(rules: &Definitions, session: &Session) -> (BTreeMap<String, RuleView>, bool) {
    let is_stale = !catch_up(session.gateway()).await;
    let view = rules.view();
    let current = session.gateway().state().rules().current();
    let in_files = view.names().into_iter().filter_map(|name| Rule::deserialize(view.entry(name)?).ok());
    let mut all = BTreeMap::new();
    // A file's rule comes later, and so replaces the stored one that it shadows.
    for rule in current.stored_rules().iter().cloned().chain(in_files) {
        if session.may_see(rule.kind(), rule.pattern()) {
            let name = name_of(&rule);
            let differs = !view.members_that_differ_on(&name).is_empty();
            let origin = view.origin(&name);
            all.insert(name, RuleView { rule, origin, differs });
        }
    }
    (all, is_stale)
}

/// Keeps this node's file published and logs differences, until the node stops.
pub(crate) async fn publish_and_compare(rules: Definitions, gateway: Gateway) {
    let publish = async {
        loop {
            let current = gateway.state().rules().current();
            tokio::select! {
                biased;
                () = gateway.state().rules().replaced(&current) => {}
                () = rules.publish_current_file() => {}
            }
        }
    };
    let compare = async {
        let mut logged = Vec::new();
        loop {
            gateway.runtime().clock.sleep(CHECK_INTERVAL).await;
            let members = rules.view().members_that_differ();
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
    tokio::join!(publish, compare, log_rules_awaiting_upgrade(&gateway));
}

/// Logs the rules of the file that do not take full effect yet, until the upgrade is finalized.
async fn log_rules_awaiting_upgrade(gateway: &Gateway) {
    let mut logged = Vec::new();
    loop {
        gateway.runtime().clock.sleep(UPGRADE_CHECK_INTERVAL).await;
        let level = gateway.catalog().documents().level();
        if level >= NEWEST_LEVEL {
            return;
        }

        let rules: Vec<String> = gateway.state().rules().current().awaiting_upgrade(level).map(name_of).collect();
        if !rules.is_empty() && rules != logged {
            tracing::warn!(
                ?rules,
                "rules in the configuration file have settings that do not take full effect until the upgrade is \
                 finalized; upgrade all nodes, and remove `cluster.protocol` if it is set"
            );
        }
        logged = rules;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::try_join_all;
    use kubemq_broker::limits::MAX_DOCUMENT_BYTES;
    use kubemq_gateway::{Caller, Role};
    use kubemq_node::Node;
    use kubemq_storage::fs::MemoryDisk;
    use serde_json::Value;

    use super::*;
    use crate::ManagementError;
    use crate::start::tests::start;

    fn admin(node: &Node) -> Session {
        node.gateway().session(Caller { role: Role::Admin, ..Caller::default() })
    }

    fn spec(tag: &str) -> Value {
        json!({"orderBy": format!("tags.{tag}")})
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_number_and_size_of_stored_rules_are_limited() {
        let (node, management) = start(&MemoryDisk::default()).await;
        let session = admin(&node);
        let catalog = node.gateway().catalog();
        let small = spec("k");
        let keys: Vec<String> = (1..MAX_STORED_RULES).map(|number| RULES.key(&format!("queues/{number}"))).collect();
        try_join_all(keys.iter().map(|key| catalog.put(key, None, Some(&small)))).await.unwrap();
        let put = async |name: &str, tag: &str| management.rules.put(&session, name, &spec(tag), None).await;
        put("queues/0", "k").await.unwrap();
        put("queues/0", "other").await.expect("a rule can still be replaced");
        assert!(matches!(put("queues/more", "k").await, Err(ManagementError::Conflict(_))));
        let large = put("queues/0", &"k".repeat(MAX_DOCUMENT_BYTES)).await;
        assert!(matches!(large, Err(ManagementError::Invalid { field: "/spec", .. })));
        node.stop().await;
    }
}
