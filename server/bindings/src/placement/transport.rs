//! The calls with which the members agree on the owner of each binding.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_peers::{MemberError, Members};
use kubemq_replica::{NodeStatus, Releases, Replica};
use kubemq_runtime::Clock;

use super::ownership::{LiveMembers, MEMBER_TIMEOUT, Transport};
use crate::requests::{Heartbeat, ListBindings};

/// Sends this node's heartbeats, and handles those of all members while it leads. Clones share state.
#[derive(Clone)]
pub(crate) struct MemberTransport {
    members: Members,
    status: NodeStatus,
    releases: Releases,
    clock: Clock,
    live_members: Arc<LiveMembers>,
}

impl MemberTransport {
    pub(crate) fn new(replica: &Replica, members: Members) -> Self {
        Self {
            status: replica.status(),
            releases: replica.releases(),
            clock: replica.runtime().clock.clone(),
            live_members: Arc::new(LiveMembers::new(members.scale(MEMBER_TIMEOUT))),
            members,
        }
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// On the leader: records a heartbeat, and returns the live members if they are known yet.
    pub(crate) fn on_heartbeat(&self, heartbeat: Heartbeat) -> Result<Option<BTreeSet<u64>>, MemberError> {
        let status = self.members.status_as_leader()?;
        if !status.quorum_contact || !status.voters.contains_key(&heartbeat.node) {
            let reason = "this node has no quorum, or the requesting node is not a voter";
            return Err(MemberError::Failed(reason.to_owned()));
        }

        let now = self.clock.now();
        self.live_members.keep_holders(now, |member| self.releases.is_silent_holder(member));
        Ok(self.live_members.on_heartbeat(heartbeat.node, status.term, now))
    }
}

#[async_trait]
impl Transport for MemberTransport {
    fn own_id(&self) -> u64 {
        self.members.own_id()
    }

    fn scale(&self, timeout: Duration) -> Duration {
        self.members.scale(timeout)
    }

    async fn live_members(&self) -> Option<BTreeSet<u64>> {
        // A node that cannot work sends no heartbeats, so that its bindings move.
        if self.status.is_disk_stalled() || self.status.outage().is_some() {
            return None;
        }

        let heartbeat = Heartbeat { node: self.own_id() };
        let response = if self.status.raft().is_leader() {
            self.on_heartbeat(heartbeat)
        } else {
            self.members.send_to_leader(heartbeat).await
        };

        let live = response.ok()??;
        self.live_members.update(live.clone());
        Some(live)
    }

    async fn claims(&self, timeout: Duration) -> BTreeMap<u64, BTreeSet<String>> {
        let responses = self.members.call_others(&ListBindings, timeout).await;
        responses.received.into_iter().map(|(node, report)| (node, report.claims)).collect()
    }
}
