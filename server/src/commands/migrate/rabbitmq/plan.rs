//! Translates an export into the topology of each virtual host, and lists the parts that have no counterpart here.

use kubemq_api::{ChannelKind, Topology, TopologyBinding, TopologyExchange, TopologyQueue};
use serde_json::Value;

use super::file::{Binding, Definitions, DestinationType, Exchange, Queue};
use super::policies::Policies;
use super::report::Omission;

/// The exchanges through which RabbitMQ publishes its own logs and traces. Its exports have them.
const OWN_EXCHANGES: &str = "amq.rabbitmq.";
/// The exchanges that every virtual host has. Exports leave them out.
const BUILT_IN_EXCHANGES: [&str; 5] = ["amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match"];
/// The global parameters that only describe the cluster.
const CLUSTER_PARAMETERS: [&str; 4] =
    ["cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash_value"];

/// Returns what the export has apart from its topology and its policies.
pub(super) fn unsupported(file: &Definitions) -> Vec<Omission> {
    let mut omissions = Vec::new();
    for user in &file.users {
        let reason = "its password hash cannot be used; create it with `kubemq users`";
        omissions.push(Omission::new("user", &user.name, "", reason));
    }

    for (what, permissions) in
        [("permissions of", &file.permissions), ("topic permissions of", &file.topic_permissions)]
    {
        let reason = "grant rights on queues and exchanges with `kubemq users`";
        omissions.extend(permissions.iter().map(|it| Omission::new(what, &it.user, &it.vhost, reason)));
    }

    for parameter in &file.parameters {
        let reason = match parameter.component.as_str() {
            "shovel" | "federation-upstream" | "federation-upstream-set" => "use a binding instead (`kubemq bindings`)",
            "operator_policy" => "use a rule instead (`kubemq rules`)",
            "vhost-limits" => "use a quota instead (`kubemq quotas`)",
            _ => "it is not supported",
        };
        omissions.push(Omission::new(&parameter.component, &parameter.name, &parameter.vhost, reason));
    }

    let global = file.global_parameters.iter().filter(|it| !CLUSTER_PARAMETERS.contains(&it.name.as_str()));
    omissions.extend(global.map(|it| Omission::new("global parameter", &it.name, "", "it is not supported")));

    for host in &file.vhosts {
        if let Some(kind @ ("quorum" | "stream")) = host.metadata.get("default_queue_type").and_then(Value::as_str) {
            let reason = "a new queue without x-queue-type behaves like a classic one, and is replicated";
            omissions.push(Omission::new("default queue type", kind, &host.name, reason));
        }
    }

    let unknown = file.others.iter().filter(|(_, value)| value.as_array().is_some_and(|items| !items.is_empty()));
    omissions.extend(unknown.map(|(name, _)| Omission::new("section", name, "", "it is not supported")));
    omissions
}

/// Returns the topology of one virtual host, with the policies as defaults.
pub(super) fn topology(file: &Definitions, host: &str, omissions: &mut Vec<Omission>) -> Topology {
    let policies = Policies::new(file.policies.iter().filter(|it| it.vhost == host), omissions);
    for name in BUILT_IN_EXCHANGES.into_iter().filter(|name| !policies.of_exchange(name).is_empty()) {
        omissions.push(Omission::new("policy of the exchange", name, host, "a built-in exchange has no alternate one"));
    }

    let exchanges = file.exchanges.iter().filter(|it| it.vhost == host && !it.name.starts_with(OWN_EXCHANGES));
    Topology {
        virtual_host: host.to_owned(),
        exchanges: exchanges.map(|it| exchange(it, &policies)).collect(),
        queues: file.queues.iter().filter(|it| it.vhost == host).map(|it| queue(it, &policies)).collect(),
        bindings: file.bindings.iter().filter(|it| it.vhost == host).map(binding).collect(),
    }
}

fn exchange(exchange: &Exchange, policies: &Policies<'_>) -> TopologyExchange {
    TopologyExchange {
        name: exchange.name.clone(),
        kind: exchange.kind.clone(),
        durable: exchange.durable,
        auto_delete: exchange.auto_delete,
        internal: exchange.internal,
        arguments: exchange.arguments.clone(),
        defaults: policies.of_exchange(&exchange.name),
    }
}

fn queue(queue: &Queue, policies: &Policies<'_>) -> TopologyQueue {
    let mut arguments = queue.arguments.clone();
    if queue.kind() != "classic" {
        arguments.insert("x-queue-type".to_owned(), queue.kind().into());
    }

    TopologyQueue {
        name: queue.name.clone(),
        durable: queue.durable,
        auto_delete: queue.auto_delete,
        arguments,
        defaults: policies.of_queue(&queue.name, queue.kind()),
    }
}

fn binding(binding: &Binding) -> TopologyBinding {
    TopologyBinding {
        source: binding.source.clone(),
        destination_kind: match binding.destination_type {
            DestinationType::Queue => ChannelKind::Queues,
            DestinationType::Exchange => ChannelKind::Exchanges,
        },
        destination: binding.destination.clone(),
        routing_key: binding.routing_key.clone(),
        arguments: binding.arguments.clone(),
    }
}
