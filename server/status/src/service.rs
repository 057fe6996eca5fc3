//! Whether a node serves clients. The health checks of `server/node` decide that, and every port follows it.

use std::fmt;

use super::health::HealthProblem;

/// How far a node serves clients, as of its last health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    /// It has just started, and has had no leader yet.
    Starting,
    /// It has a leader, or lost it so recently that this may be a failover.
    Serving,
    /// It has had no leader for longer than a failover takes. It is not ready, but calls still wait for a leader.
    Leaderless,
    /// A failover has elected a leader, and waits for the writes that were in flight. The node is not ready, and calls
    /// wait beyond their usual timeout.
    CatchingUp,
    /// It rejects calls and closes its client connections.
    OutOfService(Outage),
}

/// Why a node is out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The cluster has no leader, or this node is cut off from it or was removed.
    NoLeader,
    /// It has a leader, but has not yet applied the writes that it missed or that were in flight.
    CatchingUp,
    /// A write or a read of its log does not return.
    DiskStalled,
    /// Its disk has no space for the leader's entries.
    DiskFull,
    /// It is far behind the leader.
    Lagging,
    /// The repair of its files takes long.
    Corrupt,
    /// Its subscribers would miss what is published at another follower.
    NoPeerConnection,
    /// It cannot check tokens or permissions yet.
    NoKeysOrPolicy,
    /// Its leader runs the previous release, and cannot raise the protocol level.
    OldProtocol,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "it has no leader",
            Self::CatchingUp => "it is catching up with the leader",
            Self::DiskStalled => HealthProblem::DiskStalled.description(),
            Self::DiskFull => HealthProblem::DiskFull.description(),
            Self::Lagging => HealthProblem::Lagging.description(),
            Self::NoPeerConnection => HealthProblem::NoPeerConnection.description(),
            Self::NoKeysOrPolicy => HealthProblem::NoKeysOrPolicy.description(),
            Self::Corrupt => HealthProblem::Corrupt.description(),
            Self::OldProtocol => {
                "its cluster uses a protocol version below 8: upgrade the older nodes to 0.7.0 and finalize, or stop all \
                 nodes and start the new program on each"
            }
        })
    }
}
