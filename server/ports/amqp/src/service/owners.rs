//! A node's registration, on which the consumers and exclusive queues of its connections depend.
//!
//! A node registers at its first login. It ends the registration of its previous process when it starts, and the leader
//! ends that of a node that is silent. Either voids everything that the node held, in one step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Documents, Outcome};
use kubemq_replica::Unavailable;
use kubemq_replica::catalog::{MEMBERS, RETRY_BACKOFF, put_operation};
use kubemq_replica::links::{PortRequest, Route, Transport as _};
use kubemq_runtime::sync::Mutex;

use super::Amqp;
use crate::documents::Owner;
use crate::exception::Exception;

/// After this long without a sign of life, a node loses its consumers and exclusive queues.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the leader checks the registered nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits to learn whether another node still holds something.
const OWNER_TIMEOUT: Duration = Duration::from_secs(15);
/// The backoff after that node was not reached.
const OWNER_BACKOFF: Duration = Duration::from_millis(100);

/// The registration of this process. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Registration {
    /// Its revision, or 0 before the first login.
    revision: Arc<AtomicU64>,
    writing: Arc<Mutex<()>>,
}

impl Registration {
    /// Returns the response to another node that asks for the revision.
    pub(super) fn report(&self) -> Option<Bytes> {
        Some(self.revision.load(Ordering::Relaxed).to_be_bytes().to_vec().into())
    }
}

/// Returns the current owner of each registered node.
fn registered(catalog: &Documents) -> Vec<Owner> {
    let owner = |(name, document): (&str, &kubemq_broker::Document)| {
        let node = name.strip_suffix(Owner::DOCUMENT_KIND)?.strip_suffix('/')?.parse().ok()?;
        Some(Owner { node, revision: document.revision })
    };

    catalog.list(MEMBERS).filter_map(owner).collect()
}

impl Amqp {
    /// Returns this node as an owner. It registers unless it has a valid registration.
    pub(crate) async fn register(&self) -> Result<Owner, Exception> {
        let registration = &self.0.registration;
        let _writing = registration.writing.lock().await;
        let node = self.gateway().node_id();

        let known = Owner { node, revision: registration.revision.load(Ordering::Relaxed) };
        if known.revision != 0 && !self.is_void(known) {
            return Ok(known);
        }

        let catalog = self.gateway().catalog();
        let written = catalog.commit(&put_operation(&Owner::document(node), None, Some(&true))?).await?;
        let Outcome::Written { revision } = written else { return Err(Unavailable::Unknown.into()) };
        registration.revision.store(revision, Ordering::Relaxed);

        Ok(Owner { node, revision })
    }

    fn is_void(&self, owner: Owner) -> bool {
        self.read(|state| owner.is_void(state.documents()))
    }

    /// Completes when an owner has become void.
    pub(crate) async fn voided(&self, owner: Owner) {
        // The watch may lag behind the state, and so not know the registration yet.
        let mut changes = self.gateway().catalog().watch();
        while !self.is_void(owner) && changes.changed().await.is_ok() {}
    }

    /// Returns whether an owner still holds what it has claimed. If its node cannot be reached, this waits for the
    /// leader's verdict, so that a client that has just lost that node is not locked out by its own old connection.
    pub(crate) async fn is_alive(&self, owner: Owner) -> bool {
        let confirmed = async {
            while owner.node != self.gateway().node_id() && !self.confirms(owner).await {
                self.clock().sleep(OWNER_BACKOFF).await;
            }
        };

        tokio::select! {
            biased;
            _ = self.clock().timeout(OWNER_TIMEOUT, confirmed) => {}
            () = self.voided(owner) => {}
        }
        !self.is_void(owner)
    }

    async fn confirms(&self, owner: Owner) -> bool {
        let Some(link) = self.0.links.get(owner.node) else { return false };
        let response = link.call(PortRequest { route: Route::REGISTRATION, identity: None, body: Bytes::new() }).await;

        response.ok().flatten().is_some_and(|revision| revision == owner.revision.to_be_bytes()[..])
    }

    /// Ends a registration that an earlier process of this node has left, or that a restore brings. It never returns.
    pub(super) async fn end_earlier_registration(self) {
        let registration = &self.0.registration;
        let catalog = self.gateway().catalog();
        let name = Owner::document(self.gateway().node_id());
        let is_foreign = |revision: u64| revision != 0 && revision != registration.revision.load(Ordering::Relaxed);

        loop {
            catalog.wait_for(|catalog| is_foreign(catalog.revision(&name))).await;
            self.gateway().leadership().wait_until_serving().await;

            let writing = registration.writing.lock().await;
            let revision = catalog.read(|catalog| catalog.revision(&name));
            let has_failed = is_foreign(revision) && catalog.put::<()>(&name, Some(revision), None).await.is_err();
            drop(writing);

            if has_failed {
                self.clock().sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Completes when a registration has begun or ended since this call.
    pub(crate) fn registrations_changed(&self) -> impl Future<Output = ()> + use<> {
        let catalog = self.gateway().catalog();
        let known = catalog.read(registered);

        async move { catalog.wait_for(|catalog| registered(catalog) != known).await }
    }

    /// Ends the registrations of silent nodes. Only the leader runs this. It never returns.
    pub(crate) async fn end_silent_registrations(&self) {
        let catalog = self.gateway().catalog();
        let links = &self.0.links;
        let others = |catalog: &Documents| {
            registered(catalog).into_iter().filter(|owner| owner.node != self.gateway().node_id()).collect::<Vec<_>>()
        };

        // Checks are counted instead of time, so that a leader that was frozen itself blames no other node.
        let mut silent_checks: BTreeMap<u64, u32> = BTreeMap::new();
        loop {
            catalog.wait_for(|catalog| !others(catalog).is_empty()).await;
            self.clock().sleep(CHECK_INTERVAL).await;

            let earlier = std::mem::take(&mut silent_checks);
            for Owner { node, revision } in catalog.read(others) {
                if links.received_within(node, links.stretch(2 * CHECK_INTERVAL)) {
                    continue;
                }

                let checks = earlier.get(&node).map_or(1, |checks| checks + 1);
                silent_checks.insert(node, checks);
                if CHECK_INTERVAL * checks >= SILENCE_TIMEOUT
                    && catalog.put::<()>(&Owner::document(node), Some(revision), None).await.is_ok()
                {
                    let node = self.gateway().status().name_of(node);
                    tracing::info!(node, "a node is silent, so its AMQP consumers and exclusive queues have ended");
                }
            }
        }
    }
}
