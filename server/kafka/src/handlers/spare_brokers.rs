//! Further broker ids for an address that all nodes share.
//!
//! A Java client discards its metadata when every broker that it knows is in reconnect backoff
//! (`metadata.recovery.strategy=rebootstrap`). With one broker, any closed connection does that. The leader of a group
//! then sees its topics without partitions, and starts a rebalance.
//!
//! A spare leads nothing, so the client connects to one only if it has no other connection. That leaves at least one
//! spare outside backoff when a node stops.

use std::ops::RangeInclusive;

use kubemq_node::types::kafka::{Broker, Cluster};

use super::Context;

/// Far above the ids of real brokers. One spare may have been connected to the stopped node, and the load balancer may
/// still send the next one there.
const SPARE_IDS: RangeInclusive<i32> = 1001..=1003;

/// Returns the spares to list in a Metadata response with this many topics. The admin client learns the brokers from a
/// response without topics, so tools do not count the spares.
pub(super) fn list(context: &Context<'_>, cluster: &Cluster, topics: usize) -> Vec<Broker> {
    let may_be_shared = context.port.options.advertised_host.is_some() && cluster.brokers.len() == 1;
    if !context.is_java || !may_be_shared || topics == 0 {
        return Vec::new();
    }

    SPARE_IDS.map(|id| Broker { id, address: cluster.leader.address.clone() }).collect()
}
