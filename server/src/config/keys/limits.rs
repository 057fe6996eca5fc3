//! Keys that limit calls, memory and disk use.

use crate::config::key::{GIB, I32_MAX, KIB, Kind, MIB};

keys! {
    QUEUE_MESSAGES {
        name: "queue.maxNumberOfMessages",
        aliases: &[],
        env: &["QUEUE_MAX_NUMBER_OF_MESSAGES"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "messages" },
        default: "1024",
        doc: "The maximum number of messages that one receive or peek may request.",
        since: "0.1",
    }

    QUEUE_MAX_WAIT {
        name: "queue.maxWaitTimeoutSeconds",
        aliases: &[],
        env: &["QUEUE_MAX_WAIT_TIMEOUT_SECONDS"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "seconds" },
        default: "3600",
        doc: "The maximum wait time that a receive, an ack-all or a stream may request.",
        since: "0.1",
    }

    QUEUE_DEFAULT_WAIT {
        name: "queue.defaultWaitTimeoutSeconds",
        aliases: &[],
        env: &["QUEUE_DEFAULT_WAIT_TIMEOUT_SECONDS"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "seconds" },
        default: "1",
        doc: "The wait time of a receive that does not specify one.",
        since: "0.1",
    }

    QUEUE_EXPIRATION {
        name: "queue.maxExpirationSeconds",
        aliases: &[],
        env: &["QUEUE_MAX_EXPIRATION_SECONDS"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "seconds" },
        default: "366d",
        doc: "The maximum expiration (TTL) of a message. With `compatibility: strict`, the default is 12h.",
        since: "0.1",
    }

    QUEUE_DELAY {
        name: "queue.maxDelaySeconds",
        aliases: &[],
        env: &["QUEUE_MAX_DELAY_SECONDS"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "seconds" },
        default: "366d",
        doc: "The maximum delay of a message. With `compatibility: strict`, the default is 12h.",
        since: "0.1",
    }

    QUEUE_RECEIVES {
        name: "queue.maxReceiveCount",
        aliases: &[],
        env: &["QUEUE_MAX_RECEIVE_COUNT"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "deliveries" },
        default: "1024",
        doc: "The maximum receive count that a message may specify, and the default for messages that specify none. At its \
            limit, a message that names no dead-letter queue is moved to `QUEUE.dead`.",
        since: "0.1",
    }

    QUEUE_MAX_VISIBILITY {
        name: "queue.maxVisibilitySeconds",
        aliases: &[],
        env: &["QUEUE_MAX_VISIBILITY_SECONDS"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "seconds" },
        default: "43200",
        doc: "The maximum visibility timeout that a stream may request.",
        since: "0.1",
    }

    QUEUE_DEFAULT_VISIBILITY {
        name: "queue.defaultVisibilitySeconds",
        aliases: &[],
        env: &["QUEUE_DEFAULT_VISIBILITY_SECONDS"],
        kind: Kind::Number { min: 0, max: I32_MAX, unit: "seconds" },
        default: "60",
        doc: "The visibility timeout of a stream that does not specify one.",
        since: "0.1",
    }

    QUEUE_RESPONSE {
        name: "queue.responseBytes",
        aliases: &[],
        env: &["QUEUE_RESPONSE_BYTES"],
        kind: Kind::Bytes { min: KIB, max: GIB },
        default: "32MiB",
        doc: "The maximum bytes of messages in the response to a receive, a peek or a Get, capped by \
             `grpc.bodyLimit`. At least one message is always delivered. Responses to Python and Rust clients are \
             capped at 4 MB, because their libraries reject larger ones by default. Lower this value if other clients \
             have such a limit.",
        since: "0.1",
    }

    TAIL_CACHE {
        name: "limits.tailCache",
        aliases: &[],
        env: &["LIMITS_TAIL_CACHE"],
        kind: Kind::Bytes { min: MIB, max: 64 * GIB },
        default: "64MiB",
        doc: "Memory for caching the newest part of the log, so that messages are delivered without reading the disk. \
             The default is smaller with less than 2 GiB of memory.",
        since: "0.1",
    }

    PAGE_CACHE {
        name: "limits.pageCache",
        aliases: &[],
        env: &["LIMITS_PAGE_CACHE"],
        kind: Kind::Bytes { min: MIB, max: 1024 * GIB },
        default: "256MiB",
        doc: "How much recently written log data is kept in the OS page cache for lagging consumers. Older messages \
             are read from disk. A larger value helps if the disk is slow and memory is plentiful. \
             The default is smaller with less than 2 GiB of memory.",
        since: "0.1",
    }

    INGEST {
        name: "limits.ingest",
        aliases: &[],
        env: &["LIMITS_INGEST"],
        kind: Kind::Bytes { min: MIB, max: 1024 * GIB },
        default: "256MiB",
        doc: "Memory for incoming requests larger than 64 KiB, on all ports. It is reserved as bytes arrive; when it \
             is used up, those requests are not read. One request at a time may exceed it, in order to finish. \
             The default is smaller with less than 2 GiB of memory.",
        since: "0.1",
    }

    RESPONSE_BUDGET {
        name: "limits.answers",
        aliases: &[],
        env: &["LIMITS_ANSWERS"],
        kind: Kind::Bytes { min: MIB, max: 1024 * GIB },
        default: "256MiB",
        doc: "Memory for queue messages, Kafka records and replayed events that have been read and not sent yet; \
             consumers that stop reading keep holding it. When half of it is in use, a response is limited to 64 KiB \
             or one message. When all of it is in use, a queue message or record larger than 64 KiB waits for its turn. \
             The default is smaller with less than 2 GiB of memory.",
        since: "0.1",
    }

    INDEX {
        name: "limits.index",
        aliases: &[],
        env: &["LIMITS_INDEX"],
        kind: Kind::BytesOrAuto { min: MIB, max: 1024 * GIB },
        default: "auto",
        doc: "Memory for the index of stored messages: 24 bytes per run of consecutive messages and 34 bytes per \
             delayed message. `auto` means an eighth of the memory available to the process, and at least 32 MiB. \
             Index entries that will not be read or due soon are kept on disk instead. If the parts that must stay in \
             memory do not fit (channels, about one byte for each run on disk, released messages, \
             and delayed messages that have become due), sends are \
             rejected; settlements never are. If many delayed messages become due at once and fill half of this \
             memory, the next ones of unread queues wait until consumers have caught up.",
        since: "0.1",
    }

    KEYS {
        name: "limits.keys",
        aliases: &[],
        env: &["LIMITS_KEYS"],
        kind: Kind::BytesOrAuto { min: MIB, max: 1024 * GIB },
        default: "auto",
        doc: "Memory for what channel rules add: de-duplication keys, named delayed messages, and messages with an \
             ordering key, a priority or a backoff. `auto` means as much as `limits.index`, in addition to it. It is \
             used only by channels with such rules. At the limit, only sends that would add to it are rejected.",
        since: "0.3",
    }

    FREE_DISK {
        name: "limits.freeDisk",
        aliases: &[],
        env: &["LIMITS_FREE_DISK"],
        kind: Kind::Bytes { min: 64 * MIB, max: 1024 * GIB },
        default: "1GiB",
        doc: "Sends are rejected while free disk space is below this value, or below 5% of the disk if that is \
             smaller. Settlements are never rejected. At least four segments' worth of space is always kept free.",
        since: "0.1",
    }

    SCRUB {
        name: "limits.scrub",
        aliases: &[],
        env: &["LIMITS_SCRUB"],
        kind: Kind::Bytes { min: 0, max: GIB },
        default: "4MiB",
        doc: "The rate, in bytes per second, at which the log is reread in the background to detect corruption. It \
             drops to a tenth while the disk is busy; 0 disables scrubbing. Corruption is logged and reported in the \
             metrics, and readable data is still served.",
        since: "0.1",
    }

    SUBSCRIBER {
        name: "limits.subscriber",
        aliases: &[],
        env: &["LIMITS_SUBSCRIBER"],
        kind: Kind::Bytes { min: 64 * KIB, max: 64 * GIB },
        default: "64MiB",
        doc: "The buffer size for one subscriber to events, commands or queries. Each message counts as its size plus \
             128 bytes. Messages that do not fit are dropped for that subscriber only.",
        since: "0.1",
    }

    SUBSCRIBERS {
        name: "limits.subscribers",
        aliases: &[],
        env: &["LIMITS_SUBSCRIBERS"],
        kind: Kind::Bytes { min: MIB, max: 1024 * GIB },
        default: "512MiB",
        doc: "The total buffer size for all subscribers on this node. A message buffered for several subscribers \
             counts once. Above this limit, each subscriber may still use its equal share of it. \
             The default is smaller with less than 2 GiB of memory.",
        since: "0.1",
    }

    PENDING_REQUESTS {
        name: "limits.pendingRequests",
        aliases: &[],
        env: &["LIMITS_PENDING_REQUESTS"],
        kind: Kind::Number { min: 1, max: 16 * 1024 * 1024, unit: "requests" },
        default: "65536",
        doc: "The maximum number of commands and queries waiting for a response at one time. Further ones are rejected.",
        since: "0.1",
    }

    QUERY_CACHE {
        name: "queries.cacheSize",
        aliases: &[],
        env: &["QUERIES_CACHE_SIZE"],
        kind: Kind::Bytes { min: 0, max: 64 * GIB },
        default: "64MiB",
        doc: "Memory for cached responses to queries that have a cache key. The least recently used are evicted \
             first. 0 disables the cache, so every query goes to a responder. \
             The default is smaller with less than 2 GiB of memory.",
        since: "0.1",
    }

    QUERY_CACHE_MAX_TTL {
        name: "queries.cacheMaxSeconds",
        aliases: &[],
        env: &["QUERIES_CACHE_MAX_SECONDS"],
        kind: Kind::Number { min: 1, max: I32_MAX, unit: "seconds" },
        default: "86400",
        doc: "The maximum time that a response is cached, regardless of the TTL in the query.",
        since: "0.1",
    }
}
