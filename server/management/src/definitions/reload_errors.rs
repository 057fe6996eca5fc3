//! Why a node could not reload the definitions in its files. Each node publishes that, so that every overview shows it.

use std::collections::BTreeMap;

use kubemq_replica::catalog::Catalog;

/// Keeps this node's reload error published, or its absence. Never returns.
pub async fn publish(catalog: &Catalog, node: u64, list: &str, error: Option<&str>) {
    let kind = error_document(list);
    if error.is_none() {
        // A node that has never had an error writes nothing. One from before a restart may appear only as it catches up.
        let mut documents = catalog.watch();
        while catalog.of_member::<String>(node, &kind).is_none() {
            if documents.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
    catalog.keep_published(&kind, &error).await;
}

/// Returns why these lists could not be reloaded, by node id and by the name of the list.
#[must_use]
pub fn of_members(catalog: &Catalog, lists: &[&'static str]) -> BTreeMap<(u64, &'static str), String> {
    let mut errors = BTreeMap::new();
    for &list in lists {
        let of_members = catalog.of_members::<String>(&error_document(list));
        errors.extend(of_members.into_iter().map(|(node, error)| ((node, list), error)));
    }
    errors
}

fn error_document(list: &str) -> String {
    format!("reload-error-{list}")
}
