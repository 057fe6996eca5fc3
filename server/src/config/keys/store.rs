//! Keys for the node and its store: where data is kept, and for how long.

use std::time::Duration;

use kubemq_schema::quantities;

use crate::config::key::{GIB, I64_MAX, Kind, MIB};

keys! {
    HOST {
        name: "host",
        aliases: &[],
        env: &["HOST", "KUBEMQ_HOST"],
        kind: Kind::Text,
        default: "",
        doc: "The name of this node in responses, metrics and logs. Dots become underscores. The default is the \
             machine's host name.",
        since: "0.1",
    }

    DATA {
        name: "store.storePath",
        aliases: &["data"],
        env: &["STORE_STORE_PATH", "KUBEMQ_DATA"],
        kind: Kind::Directory,
        default: "./kubemq-data",
        doc: "The data directory, which holds all durable state. Only one process can use it at a time.",
        since: "0.1",
    }

    SEGMENT {
        name: "store.segmentSize",
        aliases: &[],
        env: &["STORE_SEGMENT_SIZE"],
        kind: Kind::Bytes { min: MIB, max: GIB },
        default: "64MiB",
        doc: "The size of one log segment file, which is preallocated. Disk space is reclaimed in whole segments.",
        since: "0.1",
    }

    PACK_AFTER {
        name: "store.packAfter",
        aliases: &[],
        env: &["STORE_PACK_AFTER"],
        kind: Kind::Custom { values: "a duration from 1s to 365d, or off", parse: check_duration_or_off },
        default: "5m",
        doc: "The age from which the leader compresses stored events. It does so earlier if disk space or index memory \
             runs short. With `off`, only compacted or offloaded channels and topics near their `retention.bytes` are \
             compressed.",
        since: "0.5",
    }

    OFFLOAD_AFTER {
        name: "store.offloadAfter",
        aliases: &[],
        env: &["STORE_OFFLOAD_AFTER"],
        kind: Kind::Custom { values: "a duration from 1s to 365d, or off", parse: check_duration_or_off },
        default: "off",
        doc: "The age from which stored events move to the bucket of `bucket.url`. They move earlier if disk space runs \
             short. Retention still deletes them, so raise `store.maxRetention` too. The rule `offloadAfter` overrides \
             this for some channels.",
        since: "0.7",
    }

    SNAPSHOT_IDLE {
        name: "store.snapshotIdle",
        aliases: &[],
        env: &["STORE_SNAPSHOT_IDLE"],
        kind: Kind::Number { min: 1, max: 3600, unit: "seconds" },
        default: "60",
        doc: "The idle time after the last write before a snapshot of the index is written. A snapshot shortens the \
             log replay at the next start and allows disk space to be reclaimed. Under load, a snapshot is written \
             whenever the log has grown enough.",
        since: "0.1",
    }

    SCRUB_INTERVAL {
        name: "store.scrubInterval",
        aliases: &[],
        env: &["STORE_SCRUB_INTERVAL"],
        kind: Kind::Number { min: 1, max: 366 * 24 * 3600, unit: "seconds" },
        default: "86400",
        doc: "The time between two scrubs, each of which reads and verifies the whole log. The first scrub starts \
             five minutes after startup, or after this interval if it is shorter. A scrub that a restart has \
             interrupted continues then.",
        since: "0.1",
    }

    DURABILITY {
        name: "durability",
        aliases: &["store.durability"],
        env: &["KUBEMQ_DURABILITY"],
        kind: Kind::Word(&["group", "interval"]),
        default: "group",
        doc: "What an acknowledgment guarantees. group: the message has been fsynced on a majority of nodes; messages \
             that arrive during an fsync share the next one. interval: the message has been written to the operating \
             system and is fsynced soon afterwards, so it survives a process crash, but a power loss can lose the \
             most recently acknowledged messages.",
        since: "0.1",
    }

    FLUSH_INTERVAL {
        name: "store.flushIntervalMilliseconds",
        aliases: &[],
        env: &["STORE_FLUSH_INTERVAL_MILLISECONDS"],
        kind: Kind::Number { min: 10, max: 60_000, unit: "milliseconds" },
        default: "1000",
        doc: "With durability interval, the maximum time before an acknowledged message is fsynced. It has no effect \
             with durability group.",
        since: "0.1",
    }

    RETENTION {
        name: "store.maxRetention",
        aliases: &[],
        env: &["STORE_MAX_RETENTION"],
        kind: Kind::Number { min: 0, max: 52_704_000, unit: "minutes" },
        deletes_data: true,
        default: "7d",
        doc: "How long stored events are kept; 0 means forever. Unless you set it, older events stay for as long as a \
             binding or a saved offset has not read them. A value that you set is a hard limit. It does not apply to \
             queues, which keep their messages until they are consumed.",
        since: "0.1",
    }

    RETENTION_EVENTS {
        name: "store.maxMessages",
        aliases: &[],
        env: &["STORE_MAX_MESSAGES"],
        kind: Kind::Number { min: 0, max: I64_MAX, unit: "events" },
        default: "0",
        doc: "The maximum number of stored events per channel; 0 means no limit. Above it, the oldest events are \
             deleted within ten seconds. It does not apply to queues.",
        since: "0.1",
    }

    RETENTION_BYTES {
        name: "store.maxQueueSize",
        aliases: &[],
        env: &["STORE_MAX_QUEUE_SIZE"],
        kind: Kind::Bytes { min: 0, max: I64_MAX },
        default: "0",
        doc: "The maximum bytes of stored events per channel; 0 means no limit. Above it, the oldest events are \
             deleted within ten seconds. It does not apply to queues.",
        since: "0.1",
    }

    RETENTION_RULES {
        name: "store.retention",
        aliases: &[],
        env: &["STORE_RETENTION"],
        kind: crate::config::retention::KIND,
        default: "",
        doc: "Retention rules by channel name, such as `orders.*: age=90m, events=1000; audit.>: bytes=10GiB`. * \
             matches one part of a name, and a final > matches all remaining parts. The first matching rule applies, \
             and limits that it omits keep their global values. Ages are in s, m, h or d.",
        since: "0.1",
    }

    OFFSET_RETENTION {
        name: "store.readerRetention",
        aliases: &[],
        env: &["STORE_READER_RETENTION"],
        kind: Kind::Number { min: 0, max: 52_704_000, unit: "minutes" },
        deletes_data: true,
        default: "30d",
        doc: "How long the offset of a client or consumer group in an events store channel is kept after its last \
             use; 0 means forever. After that, the default retention deletes the events that it has not read. An \
             offset from which the subscriber can still resume without a gap is kept regardless of its age. A channel \
             keeps at most 100000 offsets; above that, new clients and groups are rejected.",
        since: "0.1",
    }

    MAX_CHANNELS {
        name: "store.maxQueues",
        aliases: &["store.maxChannels"],
        env: &["STORE_MAX_QUEUES"],
        kind: Kind::Number { min: 0, max: I64_MAX, unit: "channels" },
        default: "0",
        doc: "The maximum number of queues and events store channels. 0 means one for every 2 KiB of `limits.index`, \
             which follows the memory limit, and at least 100000. In a cluster the leader's value applies. \
             Lowering it removes no channel.",
        since: "0.3",
    }

    IDLE_CHANNELS {
        name: "store.maxPurgeInactive",
        aliases: &[],
        env: &["STORE_MAX_PURGE_INACTIVE"],
        kind: Kind::Number { min: 0, max: 52_704_000, unit: "minutes" },
        deletes_data: true,
        default: "1d",
        doc: "How long an empty, unused queue or events store channel is kept; 0 means forever. A channel is never \
             removed if it was created explicitly, holds messages or has a subscriber's offset. The next message \
             recreates a removed channel, and stored events continue its sequences. \
             Once 90% of `store.maxQueues` is in use, idle channels are \
             removed after one minute.",
        since: "0.1",
    }

    SUBSCRIPTIONS {
        name: "store.subscriptions",
        aliases: &[],
        env: &["STORE_SUBSCRIPTIONS"],
        kind: Kind::Word(&["lenient", "strict"]),
        default: "lenient",
        doc: "The compatibility mode for events store subscriptions. lenient: a start time may be in seconds, \
             milliseconds, microseconds or nanoseconds, and a client may subscribe to several channels. strict, for \
             comparison with KubeMQ 2.4: start times are always nanoseconds, and a client may have only one \
             subscription at a time.",
        since: "0.1",
    }

    COMPATIBILITY {
        name: "compatibility",
        aliases: &[],
        env: &["KUBEMQ_COMPATIBILITY"],
        kind: Kind::Word(&["lenient", "strict"]),
        default: "lenient",
        doc: "By default (lenient), this broker departs from KubeMQ 2.4 where that protects messages or helps users. \
             strict, meant for comparison, restores the behavior of KubeMQ 2.4: delays and TTLs are at most 12 hours \
             by default, a dead-lettered message keeps its remaining TTL, a message that names no dead-letter queue \
             is dropped at its receive limit, \
             a consumer's broken connection does not count as a delivery of its unacknowledged \
             messages, a queue that has ever been read reports one subscriber, and a client that reads an events \
             store channel without a group is rejected if it subscribes to that channel again.",
        since: "0.2",
    }
}

/// Parses an age or an interval. `None` means off.
pub(crate) fn duration_or_off(text: &str) -> Result<Option<Duration>, String> {
    if text.eq_ignore_ascii_case("off") || text == "false" {
        return Ok(None);
    }

    let allowed = Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3600);
    let age = quantities::duration(text, "seconds").ok().filter(|age| allowed.contains(age));
    age.map(Some).ok_or_else(|| format!("{text:?} is neither off nor a duration from 1s to 365d, such as 90s or 5m"))
}

pub(super) fn check_duration_or_off(text: &str) -> Result<String, String> {
    Ok(duration_or_off(text)?.map_or("off", |_| text).to_owned())
}
