//! Keys for the Kafka port. Their variables have a prefix, because other programs use names such as `KAFKA_PORT`.

use kubemq_broker::limits::MAX_PARTITIONS;

use crate::config::key::{I32_MAX, Kind};

keys! {
    KAFKA_ENABLE {
        name: "kafka.enable",
        aliases: &["connectors.kafka.enable"],
        env: &["CONNECTORS_KAFKA_ENABLE", "KUBEMQ_KAFKA_ENABLE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether Kafka clients can connect. A topic is the events store channel of the same name.",
        since: "0.4",
    }

    KAFKA_PORT {
        name: "kafka.port",
        aliases: &["connectors.kafka.port"],
        env: &["CONNECTORS_KAFKA_PORT", "KUBEMQ_KAFKA_PORT"],
        kind: Kind::Port,
        default: "9092",
        doc: "The port for Kafka clients, on grpc.bindAddress. 0 picks any free port.",
        since: "0.4",
    }

    KAFKA_ADVERTISED_HOST {
        name: "kafka.advertisedHost",
        aliases: &["connectors.kafka.advertisedHost"],
        env: &["CONNECTORS_KAFKA_ADVERTISED_HOST", "KUBEMQ_KAFKA_ADVERTISED_HOST"],
        kind: Kind::Text,
        default: "",
        doc: "The host name or address that Kafka clients are told to connect to. Several nodes may share one, such as \
             that of a load balancer. If empty, a node of a cluster uses its host in cluster.peers, and a standalone \
             node uses the address at which the client reached it.",
        since: "0.4",
    }

    KAFKA_ADVERTISED_PORT {
        name: "kafka.advertisedPort",
        aliases: &["connectors.kafka.advertisedPort"],
        env: &["CONNECTORS_KAFKA_ADVERTISED_PORT", "KUBEMQ_KAFKA_ADVERTISED_PORT"],
        kind: Kind::Port,
        default: "0",
        doc: "The port that Kafka clients are told to connect to; 0 means the one that the node listens on.",
        since: "0.4",
    }

    KAFKA_EXTERNAL_PORT {
        name: "kafka.externalPort",
        aliases: &["connectors.kafka.externalPort"],
        env: &["CONNECTORS_KAFKA_EXTERNAL_PORT", "KUBEMQ_KAFKA_EXTERNAL_PORT"],
        kind: Kind::Port,
        default: "0",
        doc: "A second port for Kafka clients, on grpc.bindAddress, which advertises its own address. Use it for \
             clients outside the network of the nodes. 0 means none.",
        since: "0.5",
    }

    KAFKA_EXTERNAL_ADVERTISED_HOST {
        name: "kafka.externalAdvertisedHost",
        aliases: &["connectors.kafka.externalAdvertisedHost"],
        env: &["CONNECTORS_KAFKA_EXTERNAL_ADVERTISED_HOST", "KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_HOST"],
        kind: Kind::Text,
        default: "",
        doc: "The host name or address that clients of kafka.externalPort are told to connect to. That port needs it.",
        since: "0.5",
    }

    KAFKA_EXTERNAL_ADVERTISED_PORT {
        name: "kafka.externalAdvertisedPort",
        aliases: &["connectors.kafka.externalAdvertisedPort"],
        env: &["CONNECTORS_KAFKA_EXTERNAL_ADVERTISED_PORT", "KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_PORT"],
        kind: Kind::Port,
        default: "0",
        doc: "The port that clients of kafka.externalPort are told to connect to; 0 means kafka.externalPort.",
        since: "0.5",
    }

    KAFKA_AUTO_CREATE {
        name: "kafka.autoCreateTopics",
        aliases: &["connectors.kafka.autoCreateTopics"],
        env: &["CONNECTORS_KAFKA_AUTO_CREATE_TOPICS", "KUBEMQ_KAFKA_AUTO_CREATE_TOPICS"],
        kind: Kind::Switch,
        default: "true",
        doc: "Whether a topic is created when a Kafka client that may write to it first uses it.",
        since: "0.4",
    }

    KAFKA_DEFAULT_PARTITIONS {
        name: "kafka.defaultPartitions",
        aliases: &["connectors.kafka.defaultPartitions"],
        env: &["CONNECTORS_KAFKA_DEFAULT_PARTITIONS", "KUBEMQ_KAFKA_DEFAULT_PARTITIONS"],
        kind: Kind::Number { min: 1, max: MAX_PARTITIONS as u64, unit: "partitions" },
        default: "1",
        doc: "The partitions of a topic that a Kafka client creates by using it, or without giving a number. It is \
             Kafka's num.partitions.",
        since: "0.5",
    }

    KAFKA_MAX_MESSAGE_BYTES {
        name: "kafka.maxMessageBytes",
        aliases: &["connectors.kafka.maxMessageBytes"],
        env: &["CONNECTORS_KAFKA_MAX_MESSAGE_BYTES", "KUBEMQ_KAFKA_MAX_MESSAGE_BYTES"],
        kind: Kind::Bytes { min: 1, max: I32_MAX },
        default: "1048588",
        doc: "The max size of a record batch as it is sent, for topics without max.message.bytes. It is Kafka's \
             message.max.bytes.",
        since: "0.5",
    }

    KAFKA_MAX_TRANSACTION_TIMEOUT {
        name: "kafka.maxTransactionTimeout",
        aliases: &[],
        env: &["KUBEMQ_KAFKA_MAX_TRANSACTION_TIMEOUT"],
        kind: Kind::Number { min: 1, max: I32_MAX / 1_000, unit: "seconds" },
        default: "900",
        doc: "The longest transaction.timeout.ms that a producer may ask for. Readers wait behind an open transaction \
             for up to that long. It is Kafka's transaction.max.timeout.ms.",
        since: "0.5",
    }
}
