//! KubeMQ keys that have no effect here yet.
//!
//! A file or environment written for KubeMQ must not stop this server, so each such key is recognized by name and
//! causes only a warning.

/// Sections, as KubeMQ spells them, in which every unknown key is ignored.
pub(super) static SECTIONS: &[&str] = &["client", "broker", "rest", "routing", "notification", "cluster", "connectors"];

/// Individual keys, as KubeMQ spells them.
pub(super) static KEYS: &[&str] = &[
    "store.cleanStore",
    "store.maxSubscribers",
    "queue.maxInflight",
    "queue.pubAckWaitSeconds",
    "grpc.subBuffSize",
    "log.fileEnable",
    "log.filePath",
    "api.enable",
    "api.allowOrigins",
    "configData",
    "apiPort",
    "logLevel",
];

/// Environment variables. They are listed individually because a prefix cannot tell them apart from other programs'
/// variables.
pub(super) static ENVIRONMENT: &[&str] = &[
    "REST_WRITE_TIMEOUT",
    "REST_SUB_BUFF_SIZE",
    "CONNECTORS_GRPC_ENABLE",
    "CONNECTORS_GRPC_SUB_BUFF_SIZE",
    "CONNECTORS_GRPC_ENABLE_REFLECTION",
    "CONNECTORS_KAFKA_TLS_PORT",
    "CONNECTORS_KAFKA_PEERS",
    "CONNECTORS_KAFKA_MAX_CONNECTIONS",
    "CONNECTORS_KAFKA_MAX_GROUPS",
    "CONNECTORS_KAFKA_PRODUCE_BYTE_RATE",
    "CONNECTORS_KAFKA_FETCH_BYTE_RATE",
    "CONNECTORS_KAFKA_MAX_FETCH_WAIT_MS",
    "CONNECTORS_KAFKA_TIMESTAMP_TYPE",
    "CONNECTORS_KAFKA_OFFSETS_RETENTION_MINUTES",
    "CONNECTORS_KAFKA_MAX_TOPICS_PER_REQUEST",
    "CONNECTORS_KAFKA_MAX_PARTITIONS_PER_REQUEST",
    "CONNECTORS_KAFKA_SCRAM_ITERATIONS",
    "CONNECTORS_KAFKA_SASL_MECHANISMS",
    "CONNECTORS_KAFKA_MAX_TRANSACTION_TIMEOUT_MS",
    "CONNECTORS_KAFKA_TRANSACTIONAL_ID_EXPIRATION_MS",
    "CONNECTORS_KAFKA_MAX_TRANSACTIONAL_I_DS",
    "CONNECTORS_KAFKA_PRODUCER_ID_BLOCK_SIZE",
    "CONNECTORS_KAFKA_PRODUCE_PIPELINE_DEPTH",
    "GRPC_SUB_BUFF_SIZE",
    "BROKER_MAX_PAYLOAD",
    "BROKER_WRITE_DEADLINE",
    "BROKER_MAX_CONN",
    "BROKER_WRITE_BUFFER_SIZE",
    "BROKER_READ_BUFFER_SIZE",
    "BROKER_DISK_SYNC_SECONDS",
    "BROKER_SLICE_MAX_MESSAGES",
    "BROKER_SLICE_MAX_BYTES",
    "BROKER_SLICE_MAX_AGE_SECONDS",
    "BROKER_PARALLEL_RECOVERY",
    "STORE_CLEAN_STORE",
    "STORE_MAX_SUBSCRIBERS",
    "QUEUE_MAX_INFLIGHT",
    "QUEUE_PUB_ACK_WAIT_SECONDS",
    "CLUSTER_IS_SEED",
    "CLUSTER_REPLICATION_REPLICA_ID",
    "CLUSTER_REPLICATION_RAFT_ADDRESS",
    "CLUSTER_REPLICATION_JOIN",
    "CLUSTER_REPLICATION_RTT_MILLISECOND",
    "CLUSTER_REPLICATION_ELECTION_RTT",
    "CLUSTER_REPLICATION_HEARTBEAT_RTT",
    "CLUSTER_REPLICATION_SNAPSHOT_ENTRIES",
    "CLUSTER_REPLICATION_COMPACTION_OVERHEAD",
    "CLUSTER_REPLICATION_BOOT_TIMEOUT_SECONDS",
    "STORE_ENGINE",
    "STORE_NEXT_ACK_POLICY",
];

/// Returns whether a path is a KubeMQ key that has no effect here.
pub(super) fn is_known(path: &str) -> bool {
    let is_in = |section: &&str| {
        let head = path.get(..section.len()).is_some_and(|head| head.eq_ignore_ascii_case(section));
        head && path[section.len()..].starts_with('.')
    };
    KEYS.iter().any(|key| key.eq_ignore_ascii_case(path)) || SECTIONS.iter().any(is_in)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubemq_keys_are_recognized_and_others_are_not() {
        let known = ["broker.diskSyncSeconds", "BROKER.DISKSYNCSECONDS", "rest.subBuffSize", "store.cleanstore"];
        let unknown = ["brokers.port", "broker", "store.cleanStores", "authentication.enabled", "security.cert"];
        assert!(known.iter().all(|path| is_known(path)));
        assert!(!unknown.iter().any(|path| is_known(path)));
    }
}
