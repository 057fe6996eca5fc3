//! Brokers that lead nothing, which Metadata lists so that some client libraries get through a failover.

use std::ops::RangeInclusive;

use super::{Context, Library};
use crate::session::types::{Broker, Cluster, FIRST_SPARE_BROKER_ID};

/// One spare may have been connected to the stopped node, and the load balancer may still send the next one there.
const SPARE_IDS: RangeInclusive<i32> = FIRST_SPARE_BROKER_ID..=FIRST_SPARE_BROKER_ID + 2;

/// Returns the brokers to add to a Metadata response with this many topics. Admin clients learn the brokers from a
/// response without topics, and tools from one with all of them.
pub(super) fn list(context: &Context<'_>, cluster: &Cluster, topics: usize, are_named: bool) -> Vec<Broker> {
    match context.library {
        Library::Java if topics > 0 => spares(context, cluster),
        // When a broker leaves the list, librdkafka stops connecting to it, but keeps it as a group's coordinator.
        // `send_offsets_to_transaction` then never returns (confluentinc/librdkafka#5511). A failed attempt to connect
        // makes it look for the coordinator again.
        Library::Confluent | Library::Librdkafka if topics > 0 && are_named => {
            cluster.offline.iter().chain(&cluster.removed).cloned().collect()
        }
        _ => Vec::new(),
    }
}

/// Returns further broker ids for an address that all nodes share.
///
/// A Java client discards its metadata when every broker that it knows is in reconnect backoff
/// (`metadata.recovery.strategy=rebootstrap`). With one broker, any closed connection does that. The leader of a group
/// then sees its topics without partitions, and starts a rebalance.
///
/// A spare leads nothing, so the client connects to one only if it has no other connection. That leaves at least one
/// spare outside backoff when a node stops.
fn spares(context: &Context<'_>, cluster: &Cluster) -> Vec<Broker> {
    let may_be_shared = context.port.options.advertised_host.is_some() && cluster.brokers.len() == 1;

    SPARE_IDS.filter(|_| may_be_shared).map(|id| Broker { id, address: cluster.leader.address.clone() }).collect()
}
