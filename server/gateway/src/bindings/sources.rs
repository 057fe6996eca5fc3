//! Which bindings exist in the cluster. A node cannot read the files of the others, so each publishes a list.

use std::collections::BTreeMap;
use std::sync::Arc;

use kubemq_broker::Document;
use kubemq_replica::catalog::MEMBERS;
use parking_lot::Mutex;

use super::KnownBindings;

/// The kind of member document that holds a node's [`Sources`]. A node that has never had a binding has none.
pub const SOURCES_DOCUMENT: &str = "binding-sources";

/// For each binding by name, whether it reads a return queue. Those do whose dead letters do not come from a queue.
pub type Sources = BTreeMap<String, bool>;

/// The merged lists of all members. A scan asks for them once per dead letter.
#[derive(Default)]
pub(crate) struct SourcesCache(Mutex<Option<Merged>>);

struct Merged {
    /// The revision of each list.
    revisions: Vec<u64>,
    sources: Option<Arc<Sources>>,
}

impl KnownBindings<'_> {
    /// Returns the bindings of all members, or `None` if the list of one did not fit into the catalog.
    #[must_use]
    pub fn binding_sources(self) -> Option<Arc<Sources>> {
        let documents = self.gateway.catalog().documents();
        let is_list = |name: &str| name.split_once('/').is_some_and(|(_, kind)| kind == SOURCES_DOCUMENT);
        let lists = || documents.list(MEMBERS).filter(|(name, _)| is_list(name)).map(|(_, list)| list);
        let revisions: Vec<u64> = lists().map(|list| list.revision).collect();
        let mut cache = self.gateway.0.binding_sources.0.lock();
        cache.take_if(|merged| merged.revisions != revisions);
        cache.get_or_insert_with(|| Merged { revisions, sources: merge(lists()).map(Arc::new) }).sources.clone()
    }
}

fn merge<'a>(lists: impl Iterator<Item = &'a Document>) -> Option<Sources> {
    let mut all = Sources::new();
    for list in lists {
        all.extend(serde_json::from_slice::<Sources>(&list.value).ok()?);
    }
    Some(all)
}
