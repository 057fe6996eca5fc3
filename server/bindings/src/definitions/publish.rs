//! What a node tells the other members, and its own report, about its definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kubemq_connectors::Binding;
use kubemq_gateway::bindings::{SOURCES_DOCUMENT, Sources};
use kubemq_replica::catalog::Catalog;
use kubemq_runtime::sync::watch;
use kubemq_status::ProtectionStatus;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::{BINDINGS, Loaded, READERS_DOCUMENT, stored_readers};

/// The kind of member document that lists the names of the bindings from the API that a node can run.
const API_NAMES_DOCUMENT: &str = "api-bindings";

/// Returns the names of each member's bindings. A member that has published none is left out.
pub(crate) fn published_names(catalog: &Catalog) -> BTreeMap<u64, BTreeSet<String>> {
    let mut all: BTreeMap<u64, BTreeSet<String>> = catalog.of_members(BINDINGS.summary_document());
    for (member, names) in &mut all {
        names.extend(catalog.of_member::<Vec<String>>(*member, API_NAMES_DOCUMENT).unwrap_or_default());
    }
    all
}

/// Returns the names of the bindings that accept messages from other machines without authentication.
pub fn open_to_anyone<'a>(bindings: impl Iterator<Item = &'a Binding>, interface: Option<IpAddr>) -> BTreeSet<String> {
    let is_open =
        |binding: &&Binding| binding.sources.iter().any(|end| (end.kind.about().is_open)(&end.values, interface));
    bindings.filter(is_open).map(|binding| binding.name.to_string()).collect()
}

/// Keeps those names in the node's report, until the node stops.
pub(crate) async fn report_open(
    mut defined: watch::Receiver<Arc<Loaded>>,
    interface: Option<IpAddr>,
    status: ProtectionStatus,
) {
    loop {
        status.set_open_bindings(open_to_anyone(defined.borrow_and_update().all(), interface));
        if defined.changed().await.is_err() {
            return;
        }
    }
}

/// Tells the other members which bindings from the API this node can run.
pub(crate) async fn publish_api_names(catalog: Catalog, defined: watch::Receiver<Arc<Loaded>>, node: u64) {
    let names = |loaded: &Loaded| -> Vec<String> { loaded.runnable_from_api().map(|it| it.name.to_string()).collect() };
    publish(catalog, defined, node, API_NAMES_DOCUMENT, names).await;
}

/// Tells the other members whose offsets the bindings in this node's files use, since their files may differ.
pub(crate) async fn publish_readers(catalog: Catalog, defined: watch::Receiver<Arc<Loaded>>, node: u64) {
    let readers = |loaded: &Loaded| stored_readers(&loaded.files);
    publish(catalog, defined, node, READERS_DOCUMENT, readers).await;
}

/// Tells the cluster which bindings this node has, whether or not they run.
pub(crate) async fn publish_sources(catalog: Catalog, defined: watch::Receiver<Arc<Loaded>>, node: u64) {
    let sources =
        |loaded: &Loaded| -> Sources { loaded.all().map(|it| (it.name.to_string(), it.has_return_queue())).collect() };
    publish(catalog, defined, node, SOURCES_DOCUMENT, sources).await;
}

/// Keeps a summary of the definitions published as this node's document of this `kind`, until the node stops.
async fn publish<T: Default + PartialEq + Serialize + Sync>(
    catalog: Catalog,
    mut defined: watch::Receiver<Arc<Loaded>>,
    node: u64,
    kind: &str,
    summarize: impl Fn(&Loaded) -> T,
) {
    let mut has_published = false;
    loop {
        let definitions = Arc::clone(&defined.borrow_and_update());
        let summary = summarize(&definitions);
        // No document means no such bindings, so a cluster that has never had any writes nothing.
        has_published |= summary != T::default() || catalog.of_member::<IgnoredAny>(node, kind).is_some();
        let is_due = has_published && definitions.api.is_some();
        tokio::select! {
            biased;
            changed = defined.changed() => if changed.is_err() {
                return;
            },
            () = catalog.keep_published(kind, &summary), if is_due => return,
        }
    }
}
