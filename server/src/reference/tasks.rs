//! Groups the configuration keys by what an operator wants to do.

use crate::config::key::Key;
use crate::config::keys;

/// A section of the configuration page.
pub(super) struct Task {
    pub(super) title: &'static str,
    pub(super) introduction: &'static str,
    /// The names of keys, or of whole sections of the configuration file.
    names: &'static [&'static str],
}

impl Task {
    pub(super) fn keys(&self) -> impl Iterator<Item = &'static Key> {
        self.names.iter().flat_map(|&name| {
            keys::all().filter(move |key| key.name == name || key.name.split('.').next() == Some(name))
        })
    }

    pub(super) fn anchor(&self) -> String {
        self.title.to_lowercase().replace(',', "").replace(' ', "-")
    }
}

pub(super) const TASKS: &[Task] = &[
    Task {
        title: "Run a node",
        introduction: "A node starts without any settings. In production, put its data directory on a disk that \
            outlives the process. See [Operations](operations.md).",
        names: &["host", "store.storePath", "workerThreads", "workers", "shutdown"],
    },
    Task {
        title: "Accept gRPC and REST clients",
        introduction: "The SDKs and the command line connect to the gRPC port. The [REST port](rest.md) serves HTTP \
            and WebSocket clients. A web page from another origin also needs the CORS settings.",
        names: &["grpc", "rest"],
    },
    Task {
        title: "Accept Kafka clients",
        introduction: "A Kafka client asks one node for the addresses of all nodes, and then connects to those. \
            Behind NAT or in a container, advertise an address that the client can reach. See \
            [Kafka](kafka.md).",
        names: &["kafka"],
    },
    Task {
        title: "Accept RabbitMQ clients",
        introduction: "The AMQP 0-9-1 port has the same TLS and logins as the other ports for clients. See \
            [Migrate from RabbitMQ](rabbitmq.md).",
        names: &["amqp"],
    },
    Task {
        title: "Keep and delete stored data",
        introduction: "Reading a stored event does not remove it, so these settings decide when old events, unused \
            offsets and empty channels are deleted. [Rules](rules.md) can set the retention of single \
            channels.",
        names: &[
            "store.maxRetention",
            "store.maxMessages",
            "store.maxQueueSize",
            "store.retention",
            "store.readerRetention",
            "store.maxPurgeInactive",
        ],
    },
    Task {
        title: "Use a bucket",
        introduction: "A bucket holds scheduled backups, and the stored events that should not stay on the disks. Give \
            all nodes the same settings. See [Backups and offloading](buckets.md).",
        names: &["bucket", "backup"],
    },
    Task {
        title: "Set the defaults and bounds of queues",
        introduction: "Clients choose their own delays, timeouts and batch sizes. These settings bound what they can \
            ask for, and apply where they ask for nothing.",
        names: &["queue"],
    },
    Task {
        title: "Define rules, schedules and bindings",
        introduction: "[Rules](rules.md) change how channels behave, [schedules](schedules.md) send messages at set \
            times, and [bindings](bindings.md) connect channels to other systems. You can also create all \
            three through the API.",
        names: &["channels", "schedules", "bindings", "connectors"],
    },
    Task {
        title: "Route messages",
        introduction: "A routing table lets one send reach several channels. Give all nodes the same table. See \
            [Routing](routing.md).",
        names: &["routing"],
    },
    Task {
        title: "Form a cluster",
        introduction: "Three nodes keep working when one of them fails. Each needs the list of peers, and a secret or \
            certificates with which the nodes authenticate each other. See [Cluster](cluster.md).",
        names: &["cluster"],
    },
    Task {
        title: "Encrypt client connections",
        introduction: "A certificate and its key turn on TLS. Add a CA to require certificates from clients too. See \
            [Security](security.md).",
        names: &["security"],
    },
    Task {
        title: "Authenticate clients",
        introduction: "Clients prove their identity with a password, or with a token that the broker checks \
            against your keys or those of an OIDC provider. See [Security](security.md).",
        names: &["authentication"],
    },
    Task {
        title: "Authorize clients",
        introduction: "A policy says which clients may read and write which channels. See [Security](security.md).",
        names: &["authorization"],
    },
    Task {
        title: "Give operators access",
        introduction: "The management port serves the [dashboard](dashboard.md), the [API](api.md), the probes and \
            the metrics. These settings say where it listens and how admins sign in.",
        names: &["api"],
    },
    Task {
        title: "Collect logs, metrics and traces",
        introduction: "See [Monitoring](monitoring.md) for what to watch, and [Tracing](tracing.md) for following a \
            message through the broker.",
        names: &["log", "metrics", "telemetry", "health"],
    },
    Task {
        title: "Bound memory and disk use",
        introduction: "Change one of these when a metric shows that it is reached, or to fit a node into little \
            memory. [Limits](limits.md) says what happens at each.",
        names: &["limits", "queries", "store.maxQueues"],
    },
    Task {
        title: "Tune storage",
        introduction: "The defaults suit most disks. Be careful with `durability`, because it changes what an \
            acknowledgment guarantees.",
        names: &[
            "durability",
            "store.flushIntervalMilliseconds",
            "store.segmentSize",
            "store.packAfter",
            "store.offloadAfter",
            "store.snapshotIdle",
            "store.scrubInterval",
        ],
    },
    Task {
        title: "Match the behavior of KubeMQ",
        introduction: "Use these when you [migrate](migrate-kubemq.md) an application that may depend on the old \
            behavior.",
        names: &["compatibility", "store.subscriptions"],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_belongs_to_one_task() {
        let listed: Vec<&Key> = TASKS.iter().flat_map(Task::keys).collect();

        for key in keys::all() {
            let count = listed.iter().filter(|other| other.name == key.name).count();
            assert_eq!(count, 1, "name {} once in TASKS", key.name);
        }
    }
}
