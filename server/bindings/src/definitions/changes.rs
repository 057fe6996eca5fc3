//! Watches the documents that concern bindings. Others, such as the progress of a job, may change many times a second.

use kubemq_broker::Documents;
use kubemq_replica::catalog::Catalog;
use kubemq_runtime::sync::watch;

use super::{BINDINGS, PAUSED};

/// The prefixes of the watched documents. The last two hold the hold and the names of each member's bindings.
const WATCHED: [&str; 4] = [BINDINGS.prefix, PAUSED, "cluster/", "members/"];

/// The protocol level, the number of watched documents and their newest revision. Every change alters one of them.
type Version = (u32, usize, u64);

pub(crate) struct Changes {
    documents: watch::Receiver<Documents>,
    seen: Version,
}

impl Changes {
    pub(crate) fn new(catalog: &Catalog) -> Self {
        let mut documents = catalog.watch();
        let seen = version(&documents.borrow_and_update());
        Self { documents, seen }
    }

    /// Waits for a change since the last call. Returns false if the node has stopped. Cancel safe.
    pub(crate) async fn next(&mut self) -> bool {
        while self.documents.changed().await.is_ok() {
            let current = version(&self.documents.borrow_and_update());
            if std::mem::replace(&mut self.seen, current) != current {
                return true;
            }
        }
        false
    }
}

fn version(documents: &Documents) -> Version {
    let watched = WATCHED.into_iter().flat_map(|prefix| documents.list(prefix));
    watched
        .fold((documents.level(), 0, 0), |(level, count, newest), (_, it)| (level, count + 1, it.revision.max(newest)))
}
