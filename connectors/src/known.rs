//! The names of KubeMQ's connector kinds, so that a kind that this program lacks is not reported as a typo.

use kubemq_schema::spelling::did_you_mean;

/// Targets, each with the crate feature that it needs. `None` means that this version does not support it.
pub(crate) const TARGETS: &[(&str, Option<&str>)] = &[
    ("http", Some("http")),
    ("cache.redis", Some("redis")),
    ("cache.hazelcast", Some("hazelcast")),
    ("stores.postgres", Some("sql")),
    ("stores.mysql", Some("sql")),
    ("stores.cockroachdb", Some("sql")),
    ("stores.percona", Some("sql")),
    ("stores.crate", Some("sql")),
    ("stores.singlestore", Some("sql")),
    ("stores.mongodb", Some("mongodb")),
    ("stores.elasticsearch", Some("http")),
    ("stores.elastic-search", Some("http")),
    ("stores.mssql", Some("mssql")),
    ("aws.rds.mssql", Some("mssql")),
    ("azure.stores.azuresql", Some("mssql")),
    ("stores.cassandra", Some("cassandra")),
    ("aws.keyspaces", Some("cassandra")),
    ("stores.couchbase", None),
    ("stores.aerospike", None),
    ("stores.rethinkdb", None),
    ("stores.consulkv", Some("consul")),
    ("messaging.mqtt", Some("mqtt")),
    ("messaging.rabbitmq", Some("amqp")),
    ("messaging.kafka", Some("kafka")),
    ("messaging.activemq", Some("stomp")),
    ("messaging.nats", Some("nats")),
    ("messaging.ibmmq", None),
    ("storage.minio", Some("s3")),
    ("storage.filesystem", Some("filesystem")),
    ("storage.hdfs", Some("hdfs")),
    ("serverless.openfaas", Some("http")),
    ("aws.s3", Some("s3")),
    ("aws.amazonmq", Some("stomp")),
    ("aws.msk", Some("kafka")),
    ("aws.sqs", Some("aws")),
    ("aws.sns", Some("aws")),
    ("aws.kinesis", Some("aws")),
    ("aws.lambda", Some("aws")),
    ("aws.dynamodb", Some("aws")),
    ("aws.athena", Some("aws")),
    ("aws.cloudwatch.events", Some("aws")),
    ("aws.cloudwatch.logs", Some("aws")),
    ("aws.cloudwatch.metrics", Some("aws")),
    ("aws.elasticsearch", Some("aws")),
    ("aws.redshift.service", Some("aws")),
    ("aws.rds.mysql", Some("aws")),
    ("aws.rds.postgres", Some("aws")),
    ("aws.rds.mariadb", Some("sql")),
    ("aws.rds.redshift", Some("sql")),
    ("gcp.pubsub", Some("gcp")),
    ("gcp.storage", Some("gcp")),
    ("gcp.cache.redis", Some("redis")),
    ("gcp.stores.mysql", Some("sql")),
    ("gcp.stores.postgres", Some("sql")),
    ("azure.storage.blob", Some("azure")),
    ("azure.storage.queue", Some("azure")),
    ("azure.stores.mysql", Some("sql")),
    ("azure.stores.postgres", Some("sql")),
    ("messaging.amqp", Some("amqp1")),
    ("gcp.bigquery", Some("gcp")),
    ("gcp.bigtable", Some("gcp")),
    ("gcp.cloudfunctions", Some("gcp")),
    ("gcp.firebase", None),
    ("gcp.firestore", None),
    ("gcp.spanner", None),
    ("azure.eventhubs", Some("amqp1")),
    ("azure.servicebus", Some("amqp1")),
    ("azure.storage.files", None),
];

/// Sources, in the same format.
pub(crate) const SOURCES: &[(&str, Option<&str>)] = &[
    ("http", Some("http")),
    ("messaging.kafka", Some("kafka")),
    ("messaging.rabbitmq", Some("amqp")),
    ("messaging.mqtt", Some("mqtt")),
    ("messaging.nats", Some("nats")),
    ("messaging.activemq", Some("stomp")),
    ("messaging.ibmmq", None),
    ("storage.filesystem", Some("filesystem")),
    ("storage.minio", Some("s3")),
    ("aws.s3", Some("s3")),
    ("aws.amazonmq", Some("stomp")),
    ("aws.msk", Some("kafka")),
    ("stores.postgres", Some("sql")),
    ("aws.sqs", Some("aws")),
    ("gcp.pubsub", Some("gcp")),
    ("messaging.amqp", Some("amqp1")),
    ("azure.eventhubs", Some("amqp1")),
    ("azure.servicebus", Some("amqp1")),
];

/// The clouds have their own names for common kinds, which are suggested only for a name in a cloud.
const CLOUDS: [&str; 3] = ["aws.", "azure.", "gcp."];

/// Returns a kind's name in lower case, without the prefix that older files use.
pub(crate) fn unprefixed(name: &str, prefix: &str) -> String {
    let name = name.to_ascii_lowercase();
    name.strip_prefix(prefix).unwrap_or(&name).to_owned()
}

/// Explains why a kind is not available.
pub(crate) fn explain_missing<'a>(
    known: &[(&str, Option<&str>)],
    name: &str,
    unprefixed: &str,
    kinds: impl Iterator<Item = &'a str>,
) -> String {
    let found = known.iter().find(|(kind, _)| *kind == unprefixed);
    match found {
        Some((_, Some(feature))) => {
            format!(
                "kind `{name}` is not in this build, which lacks the feature `{feature}`; the packages include all \
                 features"
            )
        }
        Some((_, None)) => format!("kind `{name}` is not supported in this version"),
        None => {
            let is_in_cloud = |kind: &str| CLOUDS.iter().any(|cloud| kind.starts_with(cloud));
            let kinds = kinds.filter(|kind| is_in_cloud(unprefixed) || !is_in_cloud(kind));
            let near = Some(did_you_mean(unprefixed, kinds)).filter(|near| !near.is_empty());
            let near = near.as_deref().unwrap_or(";");
            format!("kind `{name}` does not exist{near} `kubemq bindings kinds` lists all kinds")
        }
    }
}

#[cfg(all(test, feature = "full"))]
mod tests {
    use super::*;
    use crate::registry;

    #[test]
    fn every_kind_with_a_feature_is_registered() {
        let has_name =
            |about: &crate::describe::KindInfo, name: &str| about.name == name || about.aliases.contains(&name);
        for (name, _) in TARGETS.iter().filter(|(_, feature)| feature.is_some()) {
            assert!(registry::TARGETS.iter().any(|kind| has_name(&kind.about, name)), "{name}");
        }
        for (name, _) in SOURCES.iter().filter(|(_, feature)| feature.is_some()) {
            assert!(registry::SOURCES.iter().any(|kind| has_name(&kind.about, name)), "{name}");
        }
    }
}
