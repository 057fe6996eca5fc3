//! What a gateway asks of the group coordinator, and what the coordinator stores. Both are encoded as JSON.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{OffsetSender, ProducerEpoch, RequestOrigin};
use serde::{Deserialize, Serialize};

use super::readers::Readers;
use super::{
    GroupDescription, JoinRequest, JoinResponse, KafkaResult, MemberIdentity, Membership, Protocol, SyncRequest,
    Synced, base64_bytes,
};

/// A request that the gateway has validated and authorized.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum GroupRequest {
    Join(JoinRequest, Client),
    Sync(SyncRequest),
    Heartbeat(Membership),
    Leave {
        group: String,
        members: Vec<MemberIdentity>,
    },
    Commit {
        membership: Membership,
        offsets: Vec<OffsetToCommit>,
        /// The producer whose transaction the commit joins.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sender: Option<Sender>,
    },
    /// Adds to the group's [`Readers`].
    AddReader {
        group: String,
        client: String,
        topics: BTreeSet<u64>,
    },
    /// Describes these groups with their members, and leaves out those that do not exist.
    Describe(Vec<String>),
    /// Describes all groups without their members.
    List,
    Delete {
        group: String,
        /// The operation that stores the audit record.
        #[serde(with = "base64_bytes")]
        audit: Bytes,
    },
}

/// The result of a [`GroupRequest`] that did not fail as a whole.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GroupResponse {
    Done,
    Join(JoinResponse),
    Sync(Synced),
    /// One result for each member or offset of the request.
    Each(Vec<KafkaResult<()>>),
    Groups(Vec<GroupDescription>),
}

/// The client behind a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Client {
    pub id: String,
    pub host: String,
}

/// An [`OffsetSender`] on its way to the coordinator.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Sender {
    id: u64,
    epoch: u16,
    connection: u64,
    applied: u64,
}

impl From<ProducerEpoch> for Sender {
    fn from(ProducerEpoch { id, epoch }: ProducerEpoch) -> Self {
        let RequestOrigin { connection, applied } = RequestOrigin::UNCHECKED;

        Self { id, epoch, connection, applied }
    }
}

impl From<Sender> for OffsetSender {
    fn from(Sender { id, epoch, connection, applied }: Sender) -> Self {
        Self { producer: ProducerEpoch { id, epoch }, origin: RequestOrigin { connection, applied } }
    }
}

/// One offset of a commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OffsetToCommit {
    /// The id of the topic's channel.
    pub topic: u64,
    pub partition: u16,
    pub offset: u64,
    pub metadata: String,
    /// The operation that stores the audit record, if this resets a native group.
    #[serde(default, skip_serializing_if = "Bytes::is_empty", with = "base64_bytes")]
    pub audit: Bytes,
}

/// What is stored about a group apart from its members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupHeader {
    /// The cluster in which the members joined. A restored or recovered cluster has another id.
    pub cluster_id: String,
    pub generation: i32,
    pub(crate) protocol_type: String,
    pub protocol: String,
    /// The id of the member that computes the assignments.
    pub leader: String,
    #[serde(default, skip_serializing_if = "Readers::is_empty")]
    pub readers: Readers,
}

/// What is stored about a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoredMember {
    pub identity: MemberIdentity,
    pub client: Client,
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance_timeout: Duration,
    pub(crate) protocols: Vec<Protocol>,
    pub topics: Vec<String>,
    #[serde(with = "base64_bytes")]
    pub assignment: Bytes,
}
