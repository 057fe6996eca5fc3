//! A broker without authentication serves only its own machine, until the operator names the address to listen on.
//!
//! Its ports listen on all interfaces even so. A remote caller then learns what to change, which a refused connection
//! would not tell it.

use super::{ConnectionInfo, Security};

/// The ports that serve only this machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalOnlyPorts {
    /// The ports for clients.
    pub clients: bool,
    /// The management port.
    pub management: bool,
}

/// A caller on another machine has connected to such a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this broker has no authentication, so it serves only its own machine: turn on authentication or, if you trust \
     everyone on the network, start it with `--set grpc.bindAddress=:: --set api.bindAddress=::`"
)]
pub struct RemoteCaller;

impl Security {
    /// Returns the error for such a caller. It counts as a failed authentication, so it is logged and delayed.
    pub async fn reject_remote(&self, peer: &ConnectionInfo) -> RemoteCaller {
        self.failures().add(&RemoteCaller.to_string(), peer.address).await;
        RemoteCaller
    }
}
