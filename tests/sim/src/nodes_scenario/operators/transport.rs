//! Handshakes and probes on the simulated network, with the checks of the server's `peers` module.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_broker::{MIN_LEVEL, NEWEST_LEVEL};
use kubemq_node::membership::{Discovery, Identity, JoinRequest, Membership, Report};
use kubemq_raft::PeerError;
use kubemq_raft::network::{Call, Peer, PeerFrame, Peers, Replies, Requests, StreamKind};
use kubemq_runtime::Runtime;
use parking_lot::Mutex;

use super::launch::Addresses;
use crate::cluster::Boot;
use crate::network::{CONNECT_TIMEOUT, Network};
use crate::world::Incarnation;

/// The connections for calls, by Raft id and address. Each lasts as long as the process at its other end.
type Pool = BTreeMap<(u64, Arc<str>), Arc<Incarnation>>;

/// The transport of one incarnation.
pub(super) struct Transport {
    network: Network,
    incarnation: Arc<Incarnation>,
    runtime: Runtime,
    addresses: Addresses,
    identity: Identity,
    pool: Mutex<Pool>,
    /// The addresses at which a handshake has shown the protocol version.
    negotiated: Mutex<BTreeSet<String>>,
}

/// The other end of a handshake.
struct Listener {
    incarnation: Arc<Incarnation>,
    membership: Membership,
    report: Report,
}

impl Transport {
    pub(super) fn new(boot: &Boot, addresses: Addresses, identity: Identity) -> Self {
        Self {
            network: boot.network.clone(),
            incarnation: Arc::clone(&boot.incarnation),
            runtime: boot.runtime.clone(),
            addresses,
            identity,
            pool: Mutex::default(),
            negotiated: Mutex::default(),
        }
    }

    /// Makes a handshake. A probe expects no particular node, and may cross from one cluster to another.
    async fn handshake(&self, address: &str, expected_id: Option<u64>) -> Result<Listener, PeerError> {
        let (world, from) = (self.network.world(), self.incarnation.node);
        let unreachable = |reason: String| PeerError::Unreachable(format!("{address}: {reason}"));
        // A formerly standalone node is listed without an address until it has recorded its own.
        if address.is_empty() {
            return Err(unreachable("invalid address".to_owned()));
        }
        let Some(to) = self.addresses.node_at(address) else {
            world.fail(format!("node {from} dialed {address}, which belongs to another cluster"));
            return Err(unreachable("unknown address".to_owned()));
        };
        let (incarnation, endpoint) = self.network.dial(from, to).await?;
        let Some(membership) = endpoint.membership().filter(|other| other.topology().address() == address).cloned()
        else {
            // An address that is not in use either refuses connections or drops packets.
            if self.incarnation.number.is_multiple_of(2) {
                return Err(PeerError::Gone(format!("{address} refused the connection")));
            }
            world.sleep(CONNECT_TIMEOUT).await;
            return Err(unreachable("the handshake timed out".to_owned()));
        };
        let report = Report { version: NEWEST_LEVEL, ..world.within(&incarnation, || membership.report()) };
        self.negotiated.lock().insert(address.to_owned());
        let accepted = membership.identity().check(NEWEST_LEVEL, self.identity.cluster_id());
        if let Some(expected_id) = expected_id {
            let checked = accepted.and(self.identity.check(report.version, report.cluster_id));
            checked.map_err(|error| unreachable(error.to_string()))?;
            if expected_id != report.node {
                return Err(unreachable(format!("this is node {}, not {expected_id}", report.node)));
            }
        }
        if accepted.is_ok() {
            membership.on_handshake(&self.addresses.of(from));
        }
        Ok(Listener { incarnation, membership, report })
    }

    /// Makes the handshake for a call or a stream. The network adds the delay of an accepted connection.
    async fn connect(&self, peer: &Peer) -> Result<Arc<Incarnation>, PeerError> {
        let connected = self.handshake(&peer.address, Some(peer.id)).await.map(|listener| listener.incarnation);
        if connected.is_err() {
            self.transmit().await;
        }
        connected
    }

    /// Waits for as long as one message takes.
    async fn transmit(&self) {
        self.runtime.clock.sleep(self.network.delay()).await;
    }
}

#[async_trait]
impl Discovery for Transport {
    async fn probe(&self, address: &str) -> Result<Report, PeerError> {
        self.transmit().await;
        let report = self.handshake(address, None).await.map(|listener| listener.report);
        self.transmit().await;
        report
    }

    async fn request_join(&self, address: &str, request: JoinRequest) -> Result<(), PeerError> {
        self.transmit().await;
        let Listener { incarnation, membership, .. } = self.handshake(address, None).await?;
        let (world, node) = (self.network.world().clone(), incarnation.node);
        let admitting = async move {
            if let Err(error) = membership.admit(request).await {
                world.trace(node, format_args!("could not admit a node: {error}"));
            }
        };
        self.network.world().spawn(&incarnation, "admit", Box::pin(admitting));
        self.transmit().await;
        Ok(())
    }
}

#[async_trait]
impl Peers for Transport {
    async fn call(
        &self,
        peer: &Peer,
        call: Call,
        request: PeerFrame,
        timeout: Duration,
    ) -> Result<PeerFrame, PeerError> {
        let exchange = async {
            let key = (peer.id, Arc::clone(&peer.address));
            let pooled = self.pool.lock().get(&key).filter(|to| to.alive()).cloned();
            let to = match pooled {
                Some(to) => to,
                None => self.connect(peer).await?,
            };
            self.pool.lock().insert(key, Arc::clone(&to));
            self.network.connection(&self.incarnation, &to).call(peer, call, request, timeout).await
        };
        self.runtime.clock.timeout(timeout, exchange).await?
    }

    async fn open(&self, peer: &Peer, channel: StreamKind, requests: Requests) -> Result<Replies, PeerError> {
        let to = self.connect(peer).await?;
        self.network.connection(&self.incarnation, &to).open(peer, channel, requests).await
    }

    fn protocol(&self, peer: &Peer) -> u32 {
        if self.negotiated.lock().contains(&*peer.address) { NEWEST_LEVEL } else { MIN_LEVEL }
    }
}
