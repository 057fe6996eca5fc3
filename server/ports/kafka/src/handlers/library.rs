//! The client libraries that are treated specially.

use kubemq_broker::BatchCodec;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Library {
    Java,
    /// One of Confluent's clients, which ship a complete build of librdkafka.
    Confluent,
    /// Any other build of librdkafka.
    Librdkafka,
    FranzGo,
    Sarama,
    #[default]
    Other,
}

impl Library {
    /// Recognizes the software name of an ApiVersions request. The wrappers of librdkafka state their own.
    pub(crate) fn named(software: &str) -> Self {
        match software {
            "apache-kafka-java" => Self::Java,
            "kgo" => Self::FranzGo,
            "sarama" => Self::Sarama,
            _ if software.starts_with("confluent-kafka") => Self::Confluent,
            _ if software.contains("rdkafka") => Self::Librdkafka,
            _ => Self::Other,
        }
    }

    /// Returns a codec that the library is known to have, if possible that of the producers.
    pub(super) fn codec_for(self, producers: BatchCodec) -> Option<BatchCodec> {
        match self {
            // These two are options of its build, whereas snappy and lz4 are part of its sources.
            Self::Librdkafka if matches!(producers, BatchCodec::Gzip | BatchCodec::Zstd) => Some(BatchCodec::Lz4),
            Self::Java | Self::Confluent | Self::Librdkafka | Self::FranzGo | Self::Sarama => Some(producers),
            // KafkaJS and kafka-python, for example, need a further package for most codecs.
            Self::Other => None,
        }
    }
}
