//! The members of the cluster.

use serde::{Deserialize, Serialize};

/// The cluster. A standalone node is a cluster of one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    /// The cluster's id.
    pub id: Option<String>,
    /// Whether the node runs without peers.
    pub standalone: bool,
    /// The name of the leader, or null if there is none.
    pub leader: Option<String>,
    /// How many more nodes can fail before writes stop.
    pub tolerated_failures: u64,
    /// Whether the cluster was restored and has not been resumed.
    pub on_hold: bool,
    /// The members.
    pub members: Vec<Member>,
    /// One sentence for each setting that matters and differs between the nodes.
    pub differences: Vec<String>,
    /// Whether the leader did not respond, so that this is the view of one node.
    pub stale: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// The name.
    pub name: String,
    /// The node id.
    pub id: String,
    /// The peer address.
    pub address: String,
    /// `leader`, `follower`, `replica` or `learner`.
    pub role: String,
    /// The number of log entries that it is behind the leader.
    pub lag: Option<u64>,
    /// The version of its program. Null if it did not report.
    pub version: Option<String>,
    /// The free space on its disk in bytes. Null if it did not report.
    pub disk_free: Option<u64>,
    /// `healthy`, or what is wrong.
    pub health: String,
}

/// The arguments of a change to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ClusterChange {
    /// For `transfer`: the next leader. By default the leader chooses.
    pub to: Option<String>,
    /// For `add`: the peer address of the new node.
    pub address: Option<String>,
    /// For `add`: the member that it replaces.
    pub replaces: Option<String>,
    /// For `remove`: the name or address of the member.
    pub member: Option<String>,
}
