//! Decides at which address a member is dialed, and whether it is dialed at all.
//!
//! The stored address is wrong in two cases. A member may have moved, and the leader that would record that may not be
//! elected yet. Or this node runs on a copy of a data directory, and the stored addresses are those of the original
//! cluster, which must not notice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_raft::network::{Call, Peer, PeerFrame, Peers, Replies, Requests, StreamKind};
use kubemq_raft::{LeftBehind, LogEnd, PeerError};
use kubemq_runtime::UnixNanos;
use kubemq_runtime::sync::watch;
use kubemq_storage::{Error, LogId};
use parking_lot::Mutex;

use super::{Identity, Stage, Standing, Topology};

/// Lists the addresses that must not be dialed, one per line.
const OLD_ADDRESSES_FILE: &str = "OLD_ADDRESSES";

/// A transport that applies these rules before it dials. Clones share their state.
#[derive(Clone)]
pub(crate) struct Routes {
    transport: Arc<dyn Peers>,
    identity: Identity,
    standing: watch::Receiver<Standing>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    /// Addresses that must not be dialed.
    old: BTreeSet<String>,
    /// Whether the file lists other addresses than `old`.
    is_unsaved: bool,
    /// For a member that was found elsewhere: its stored address at that time, and where it was found.
    moved: BTreeMap<u64, (String, Arc<str>)>,
}

impl Routes {
    /// Reads the old addresses from the data directory. Those that are configured again may be dialed.
    pub(crate) async fn load(
        transport: Arc<dyn Peers>,
        identity: Identity,
        topology: &Topology,
        standing: watch::Receiver<Standing>,
    ) -> Result<Self, Error> {
        let old = identity.read(OLD_ADDRESSES_FILE).await?.unwrap_or_default().lines().map(str::to_owned).collect();
        let routes =
            Self { transport, identity, standing, table: Arc::new(Mutex::new(Table { old, ..Table::default() })) };
        topology.nodes.values().for_each(|address| routes.allow(address));
        Ok(routes)
    }

    /// Replaces the addresses that must not be dialed.
    pub(super) fn set_old(&self, old: BTreeSet<String>) {
        let mut table = self.table.lock();
        table.is_unsaved |= table.old != old;
        table.old = old;
    }

    /// Allows an address to be dialed again.
    pub(super) fn allow(&self, address: &str) {
        let mut table = self.table.lock();
        table.is_unsaved |= table.old.remove(address);
    }

    pub(super) fn may_dial(&self, address: &str) -> bool {
        !self.table.lock().old.contains(address)
    }

    /// Records the old addresses in the data directory, if they have changed.
    pub(super) async fn save(&self) -> Result<(), Error> {
        let text: String = {
            let mut table = self.table.lock();
            if !std::mem::take(&mut table.is_unsaved) {
                return Ok(());
            }
            table.old.iter().flat_map(|address| [address, "\n"]).collect()
        };
        self.identity.write(OLD_ADDRESSES_FILE, Some(text).filter(|text| !text.is_empty())).await
    }

    /// Records that a member whose stored address is `stored` responded at `found`.
    pub(super) fn found(&self, member: u64, stored: &str, found: &str) {
        let moved = &mut self.table.lock().moved;
        if stored == found {
            moved.remove(&member);
        } else {
            moved.insert(member, (stored.to_owned(), found.into()));
        }
    }

    /// Returns the address at which to dial a member whose stored address is `stored`.
    pub(super) fn resolve(&self, member: u64, stored: &str) -> Result<Arc<str>, PeerError> {
        let table = self.table.lock();
        match table.moved.get(&member) {
            Some((replaced, found)) if replaced == stored => Ok(Arc::clone(found)),
            _ if table.old.contains(stored) => Err(PeerError::Unreachable(format!(
                "{stored} is not dialed, because this node has moved and --peers does not list that address"
            ))),
            _ => Ok(stored.into()),
        }
    }

    fn route(&self, peer: &Peer) -> Result<Peer, PeerError> {
        if self.standing.borrow().stage != Stage::Cleared {
            return Err(PeerError::Unreachable("this node is still checking its data directory".to_owned()));
        }
        Ok(Peer { id: peer.id, address: self.resolve(peer.id, &peer.address)? })
    }
}

#[async_trait]
impl Peers for Routes {
    async fn call(
        &self,
        peer: &Peer,
        call: Call,
        request: PeerFrame,
        timeout: Duration,
    ) -> Result<PeerFrame, PeerError> {
        self.transport.call(&self.route(peer)?, call, request, timeout).await
    }

    async fn open(&self, peer: &Peer, channel: StreamKind, requests: Requests) -> Result<Replies, PeerError> {
        self.transport.open(&self.route(peer)?, channel, requests).await
    }

    async fn compare_logs(&self, local: LogEnd) -> Result<Option<LogId>, LeftBehind> {
        self.transport.compare_logs(local).await
    }

    fn protocol(&self, peer: &Peer) -> u32 {
        self.route(peer).map_or(0, |peer| self.transport.protocol(&peer))
    }

    async fn is_cut_off(&self, peer: &Peer, timeout: Duration) -> bool {
        let Ok(peer) = self.route(peer) else { return false };
        self.transport.is_cut_off(&peer, timeout).await
    }

    fn earliest_wall_time(&self) -> Option<UnixNanos> {
        self.transport.earliest_wall_time()
    }
}
