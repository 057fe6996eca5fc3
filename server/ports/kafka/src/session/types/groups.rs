//! Consumer groups of the classic protocol. Subscriptions and assignments are opaque bytes.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{TopicPartition, base64_bytes};

/// How a request names a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberIdentity {
    /// The id that the coordinator assigned; empty before that.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
}

/// A member of one generation of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The group.
    pub group: String,
    /// The generation; -1 in a commit from outside the group.
    pub generation: i32,
    /// The member.
    pub member: MemberIdentity,
}

/// An assignor that a member supports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protocol {
    /// Its name.
    pub name: String,
    /// The member's subscription.
    #[serde(with = "base64_bytes")]
    pub metadata: Bytes,
}

/// A request to join a group, or to rejoin it in a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The group.
    pub group: String,
    /// The member.
    pub member: MemberIdentity,
    /// Whether the client understands [`JoinResponse::MemberIdRequired`].
    pub requires_member_id: bool,
    /// How long the member may go without a heartbeat.
    pub session_timeout: Duration,
    /// How long a rebalance waits for the member.
    pub rebalance_timeout: Duration,
    /// The kind of group, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The assignors, the preferred one first.
    pub protocols: Vec<Protocol>,
    /// The topics that the subscriptions name, if the protocol type is `consumer`.
    pub topics: Vec<String>,
}

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The member belongs to a generation.
    Joined(Joined),
    /// The client must join again with this member id (error 79).
    MemberIdRequired(String),
}

/// A member's view of a new generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The generation.
    pub generation: i32,
    /// The kind of group.
    pub protocol_type: String,
    /// The assignor that was chosen.
    pub protocol: String,
    /// The id of the member that computes the assignments.
    pub leader: String,
    /// The id of this member.
    pub member_id: String,
    /// All members if this one is the leader, otherwise none.
    pub members: Vec<JoinedMember>,
    /// Whether this member is a static leader that has restarted. It must watch the members' topics for new partitions,
    /// but the assignments stay.
    pub skips_assignment: bool,
}

/// What a group's leader learns about a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedMember {
    /// The member.
    pub member: MemberIdentity,
    /// Its subscription for the chosen assignor.
    #[serde(with = "base64_bytes")]
    pub metadata: Bytes,
}

/// A request for a member's assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRequest {
    /// The member.
    pub membership: Membership,
    /// The kind of group that the member expects, if it says.
    pub protocol_type: Option<String>,
    /// The assignor that the member expects, if it says.
    pub protocol: Option<String>,
    /// The assignments of all members, if this one is the leader.
    pub assignments: Vec<Assignment>,
}

/// What a group's leader assigns to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The member's id.
    pub member_id: String,
    /// Its partitions.
    #[serde(with = "base64_bytes")]
    pub assignment: Bytes,
}

/// The response to a [`SyncRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Synced {
    /// The kind of group.
    pub protocol_type: String,
    /// The assignor.
    pub protocol: String,
    /// The member's partitions.
    #[serde(with = "base64_bytes")]
    pub assignment: Bytes,
}

/// A group's offset in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The partition.
    pub at: TopicPartition,
    /// The offset of the next record to consume; -1 if none is committed.
    pub offset: i64,
    /// The text that the client committed with it.
    pub metadata: String,
}

/// Where a group is in the cycle of a rebalance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupPhase {
    /// It has no members.
    #[default]
    Empty,
    /// It waits for its members to join.
    PreparingRebalance,
    /// It waits for its leader's assignments.
    CompletingRebalance,
    /// Every member has its assignment.
    Stable,
    /// It does not exist.
    Dead,
}

impl GroupPhase {
    /// Returns Kafka's name for it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }
}

/// A group as the coordinator sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDescription {
    /// The name.
    pub name: String,
    /// The phase.
    pub phase: GroupPhase,
    /// The generation.
    pub generation: i32,
    /// The kind of group; empty if it has only committed offsets.
    pub protocol_type: String,
    /// The assignor; empty unless the group is stable.
    pub protocol: String,
    /// The topics that its members subscribe to, sorted.
    pub topics: Vec<String>,
    /// The members, by id. A list of all groups leaves them out.
    pub members: Vec<MemberDescription>,
}

/// One member in the description of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDescription {
    /// The member.
    pub member: MemberIdentity,
    /// Its client id.
    pub client_id: String,
    /// Its IP address.
    pub client_host: String,
    /// Its subscription; empty unless the group is stable.
    #[serde(with = "base64_bytes")]
    pub metadata: Bytes,
    /// Its partitions; empty unless the group is stable.
    #[serde(with = "base64_bytes")]
    pub assignment: Bytes,
}
