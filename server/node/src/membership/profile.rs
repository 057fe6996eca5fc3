//! What each member publishes about itself: its name, and the settings that should be the same on all nodes.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_replica::catalog::Catalog;
use kubemq_replica::links::Links;
use kubemq_replica::{Leadership, Replica};
use kubemq_runtime::sync::SyncArc;
use serde::{Deserialize, Serialize};

/// The kind of member document that holds a [`Profile`].
pub(super) const DOCUMENT: &str = "profile";

/// The name and settings that a member publishes, so that nodes can compare their configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// The node's name.
    pub name: String,
    /// The values of its settings, by key. They contain no secrets.
    pub settings: BTreeMap<String, String>,
}

/// A setting that is not the same on all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The key.
    pub setting: String,
    /// Its value on each node, by the node's name.
    pub values: BTreeMap<String, String>,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let values: Vec<String> = self.values.iter().map(|(node, value)| format!("{node}: {value}")).collect();
        write!(f, "{} differs between the nodes ({})", self.setting, values.join(", "))
    }
}

/// Returns the settings in which the members differ. A node that does not know a setting is left out.
pub(super) fn differences(catalog: &Catalog) -> Vec<Difference> {
    let mut by_setting: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for Profile { name, settings } in catalog.of_members::<Profile>(DOCUMENT).into_values() {
        for (setting, value) in settings {
            by_setting.entry(setting).or_default().insert(name.clone(), value);
        }
    }
    let differing = by_setting.into_iter().filter(|(_, values)| values.values().collect::<BTreeSet<_>>().len() > 1);
    differing.map(|(setting, values)| Difference { setting, values }).collect()
}

/// Compares the profiles of the members.
pub(crate) struct ProfileExchange {
    links: Links,
    leadership: SyncArc<Leadership>,
    catalog: Catalog,
}

impl ProfileExchange {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            links: replica.links().clone(),
            leadership: replica.leadership().clone(),
            catalog: Catalog::new(replica),
        }
    }

    /// Publishes this node's profile and logs each new difference, until the node stops.
    pub(crate) async fn run(self, own: Profile) {
        let catalog = &self.catalog;
        let compare = async {
            let mut changes = catalog.watch();
            let mut logged = Vec::new();
            self.leadership.wait_until_serving().await;
            loop {
                let profiles = catalog.of_members::<Profile>(DOCUMENT);
                self.links.set_published_names(profiles.into_iter().map(|(id, it)| (id, it.name)).collect());

                // The published profile may still be that of this node's previous start.
                if catalog.of_member::<Profile>(catalog.node(), DOCUMENT).is_some_and(|published| published == own) {
                    let current = differences(catalog);
                    for difference in current.iter().filter(|difference| !logged.contains(*difference)) {
                        tracing::warn!("{difference}; give it the same value on all of them");
                    }
                    logged = current;
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::join!(catalog.keep_published(DOCUMENT, &own), compare);
    }
}
