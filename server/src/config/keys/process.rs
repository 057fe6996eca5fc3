//! Keys for channel rules, schedules, bindings, health, threads and shutdown.

use crate::config::key::Kind;

keys! {
    CHANNELS {
        name: "channels",
        aliases: &[],
        env: &["KUBEMQ_CHANNELS"],
        kind: Kind::Sections,
        default: "",
        doc: "Channel rules, such as `[{kind: queues, pattern: orders.*, maxReceiveCount: 5, orderBy: tags.customer}]`. \
             Each has a `kind` (queues, events_store or events), a `pattern` and its settings: maxReceiveCount, \
             deadLetterQueue, onReceiveLimit, maxAge, onExpiry, maxMessages, maxBytes, overflow, maxDelay, backoff, \
             batchWait, processingTimeout, dedupBy, dedupWindow, uniqueBy, orderBy, priorityBy, deliverAt, delayKey, \
             fairBy, maxInFlight, maxInFlightPerKey, maxMessagesPerKey, maxDeliveryRate, maxDeliveryRatePerKey, lease, \
             compactBy, offloadAfter, startPosition, filters or without. \
             They are reloaded when the file changes. Give all nodes the same rules, or set them once with `kubemq rules set`.",
        since: "0.3",
    }

    SCHEDULES {
        name: "schedules",
        aliases: &[],
        env: &["KUBEMQ_SCHEDULES"],
        kind: Kind::Sections,
        default: "",
        doc: "Messages to send at fixed times, such as `[{name: nightly, cron: '30 2 * * *', zone: Europe/Berlin, \
             channel: reports, message: {body: run}}]`. Each may also have a `kind` (queues or events_store) and \
             `paused`. They are reloaded when the file changes. Give all nodes the same schedules, or set them once \
             with `kubemq schedules set`.",
        since: "0.3",
    }

    BINDINGS {
        name: "bindings",
        aliases: &[],
        env: &["KUBEMQ_BINDINGS"],
        kind: Kind::Sections,
        default: "",
        doc: "The bindings that connect channels to databases, caches, other brokers and services. Each has a name, a \
             source and a target. `kubemq bindings kinds` lists the available sources and targets. Bindings can be \
             changed while the server runs.",
        since: "0.3",
    }

    BINDING_FILES {
        name: "connectors.files",
        aliases: &[],
        env: &["CONNECTORS_FILES"],
        kind: Kind::Text,
        default: "",
        doc: "A comma-separated list of files with more bindings. Files from KubeMQ Targets, Sources and Bridges work \
             unchanged. A file is reloaded when it changes, and the bindings that changed are restarted.",
        since: "0.3",
    }

    SECRETS_DIRECTORY {
        name: "connectors.secretsDir",
        aliases: &[],
        env: &["CONNECTORS_SECRETS_DIR"],
        kind: Kind::Text,
        default: "",
        doc: "The directory with the secrets of bindings that are created through the API: `secret:NAME` stands for the \
             contents of the file NAME. Every admin can use all of them, so keep no other secrets there. A binding \
             restarts when one of its secrets changes.",
        since: "0.3",
    }

    SKIP_INVALID_BINDINGS {
        name: "connectors.skipInvalid",
        aliases: &[],
        env: &["CONNECTORS_SKIP_INVALID"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether the server starts without its invalid bindings, instead of exiting. It reports them in the log \
             and the overview until they are corrected. `kubemq config check` still rejects them.",
        since: "0.5",
    }

    STALL_TIMEOUT {
        name: "health.stallTimeoutSeconds",
        aliases: &[],
        env: &["HEALTH_STALL_TIMEOUT_SECONDS"],
        kind: Kind::Number { min: 1, max: 3600, unit: "seconds" },
        default: "15",
        doc: "How long a read or write of the log may hang, a follower may lag behind, or a node may fail to connect to \
             another, before the node is reported as unhealthy. It then hands over leadership and sends its clients \
             away. Keep it well above the slowest flush of a working disk.",
        since: "0.4",
    }

    WORKER_THREADS {
        name: "workerThreads",
        aliases: &[],
        env: &["KUBEMQ_WORKER_THREADS"],
        kind: Kind::Number { min: 0, max: 1024, unit: "threads" },
        default: "0",
        doc: "A fixed number of threads that serve clients, peers and bindings. Disk I/O has threads of its own. With 0, \
             the number follows the load: a quiet node uses one, which is fastest for single messages, and a busy node \
             uses `workers.maxThreads`.",
        since: "0.4",
    }

    MAX_WORKER_THREADS {
        name: "workers.maxThreads",
        aliases: &[],
        env: &["KUBEMQ_WORKERS_MAX_THREADS"],
        kind: Kind::Number { min: 0, max: 1024, unit: "threads" },
        default: "0",
        doc: "The number of worker threads of a busy node, unless `workerThreads` is set. With 0, it is the number of \
             cores that the process may use, but 1 on two cores. A container's CPU limit counts, and its request does not.",
        since: "0.7",
    }

    WORKERS_BUSY_PERCENT {
        name: "workers.busyPercent",
        aliases: &[],
        env: &["KUBEMQ_WORKERS_BUSY_PERCENT"],
        kind: Kind::Number { min: 0, max: 100, unit: "percent" },
        default: "60",
        doc: "The load, as a share of one thread's time, from which a node spreads its connections and bindings over \
             `workers.maxThreads`. With fewer than eight of them active, it takes 1.5 times this load. With 0, it always \
             spreads them.",
        since: "0.7",
    }

    SHUTDOWN_DELAY {
        name: "shutdown.delaySeconds",
        aliases: &[],
        env: &["SHUTDOWN_DELAY_SECONDS"],
        kind: Kind::Number { min: 0, max: 600, unit: "seconds" },
        default: "0",
        doc: "How long the node keeps serving after SIGTERM, so that a Kubernetes Service can stop sending it new \
             connections. `shutdown.graceSeconds` starts after that.",
        since: "0.5",
    }

    GRACE {
        name: "shutdown.graceSeconds",
        aliases: &[],
        env: &["SHUTDOWN_GRACE_SECONDS", "KUBEMQ_TERMINATION_GRACE_PERIOD_SECONDS"],
        kind: Kind::Number { min: 1, max: 600, unit: "seconds" },
        default: "10",
        doc: "The total time allowed for shutdown. Consumers get half of it to settle the messages that they hold. \
             Calls still in progress at the end are aborted; acknowledged messages are safe.",
        since: "0.1",
    }
}
