//! Leaves out what the broker would accept, but what would not behave as it does on RabbitMQ.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_api::{ChannelKind, Topology, TopologyQueue};
use kubemq_formats::names::SERVER_NAMED_PREFIX;
use kubemq_port_amqp::VirtualHost;

use super::report::Omission;

/// Such a queue would have no consumer here, so it would fill up and never be deleted.
const OF_A_CLIENT: &str = "it belongs to a connected client, which declares and binds its own";

/// Screens the topologies of one file.
#[derive(Default)]
pub(super) struct Screening {
    /// The virtual host of each channel that an earlier topology has taken.
    hosts: BTreeMap<(ChannelKind, String), String>,
}

impl Screening {
    /// Removes the temporary queues of clients, and what would share its channel with an item of another virtual host.
    /// Their bindings go with them.
    pub(super) fn screen(&mut self, topology: &mut Topology, omissions: &mut Vec<Omission>) {
        let host = VirtualHost::new(&topology.virtual_host);
        let mut removed = BTreeSet::new();
        let mut keep = |kind, name: &str, obstacle: Option<String>| {
            let Some(reason) = obstacle else { return true };
            let what = if kind == ChannelKind::Queues { "queue" } else { "exchange" };

            omissions.push(Omission::new(what, name, host.name(), format!("{reason}; its bindings are left out too")));
            removed.insert((kind, name.to_owned()));
            false
        };

        topology.exchanges.retain(|exchange| {
            keep(ChannelKind::Exchanges, &exchange.name, self.take(&host, ChannelKind::Exchanges, &exchange.name))
        });
        topology.queues.retain(|queue| {
            let of_a_client = is_of_a_client(queue).then(|| OF_A_CLIENT.to_owned());
            let obstacle = of_a_client.or_else(|| self.take(&host, ChannelKind::Queues, &queue.name));
            keep(ChannelKind::Queues, &queue.name, obstacle)
        });

        topology.bindings.retain(|binding| {
            !removed.contains(&(ChannelKind::Exchanges, binding.source.clone()))
                && !removed.contains(&(binding.destination_kind, binding.destination.clone()))
        });
    }

    /// Takes the channel of a queue or an exchange, or returns why that is not possible.
    fn take(&mut self, host: &VirtualHost, kind: ChannelKind, name: &str) -> Option<String> {
        let channel = host.channel(name.as_bytes());
        let owner = self.hosts.entry((kind, channel.to_string())).or_insert_with(|| host.name().to_owned());

        (owner != host.name()).then(|| {
            format!("it would share the channel '{channel}' with the virtual host '{owner}', so rename one of them")
        })
    }
}

fn is_of_a_client(queue: &TopologyQueue) -> bool {
    queue.name.starts_with(SERVER_NAMED_PREFIX) || queue.auto_delete && !queue.durable
}
