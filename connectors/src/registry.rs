//! The registry of all kinds, one line each.

use crate::{SourceKind, TargetKind, targets};

/// The kinds of targets that this program was built with.
pub static TARGETS: &[&TargetKind] = &[
    &targets::echo::KIND,
    #[cfg(feature = "http")]
    &targets::http::KIND,
    #[cfg(feature = "http")]
    &targets::openfaas::KIND,
    #[cfg(feature = "filesystem")]
    &targets::filesystem::KIND,
    #[cfg(feature = "s3")]
    &targets::s3::MINIO,
    #[cfg(feature = "s3")]
    &targets::s3::AWS,
    #[cfg(feature = "hdfs")]
    &targets::hdfs::KIND,
    #[cfg(feature = "hazelcast")]
    &targets::hazelcast::KIND,
    &targets::memcached::KIND,
    #[cfg(feature = "redis")]
    &targets::redis::KIND,
    #[cfg(feature = "cassandra")]
    &targets::cassandra::KIND,
    #[cfg(feature = "cassandra")]
    &targets::cassandra::KEYSPACES,
    #[cfg(feature = "mssql")]
    &targets::sql::MSSQL,
    #[cfg(feature = "mssql")]
    &targets::sql::RDS_MSSQL,
    #[cfg(feature = "mssql")]
    &targets::sql::AZURE_SQL,
    #[cfg(feature = "sql")]
    &targets::sql::COCKROACHDB,
    #[cfg(feature = "sql")]
    &targets::sql::CRATE,
    #[cfg(feature = "http")]
    &targets::elasticsearch::KIND,
    #[cfg(feature = "mongodb")]
    &targets::mongodb::KIND,
    #[cfg(feature = "sql")]
    &targets::sql::MYSQL,
    #[cfg(feature = "sql")]
    &targets::sql::PERCONA,
    #[cfg(feature = "sql")]
    &targets::sql::POSTGRES,
    #[cfg(feature = "sql")]
    &targets::sql::SINGLESTORE,
    #[cfg(feature = "stomp")]
    &targets::activemq::KIND,
    #[cfg(feature = "kafka")]
    &targets::kafka::KIND,
    #[cfg(feature = "mqtt")]
    &targets::mqtt::KIND,
    #[cfg(feature = "nats")]
    &targets::nats::KIND,
    #[cfg(feature = "amqp")]
    &targets::rabbitmq::KIND,
    #[cfg(feature = "amqp1")]
    &targets::amqp::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::sqs::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::sns::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::kinesis::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::lambda::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::dynamodb::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::athena::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::events::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::logs::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::metrics::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::elasticsearch::KIND,
    #[cfg(feature = "aws")]
    &targets::aws::redshift::KIND,
    #[cfg(feature = "aws")]
    &targets::sql::RDS_MYSQL,
    #[cfg(feature = "aws")]
    &targets::sql::RDS_POSTGRES,
    #[cfg(feature = "sql")]
    &targets::sql::RDS_MARIADB,
    #[cfg(feature = "sql")]
    &targets::sql::REDSHIFT,
    #[cfg(feature = "gcp")]
    &targets::gcp::bigquery::KIND,
    #[cfg(feature = "gcp")]
    &targets::gcp::bigtable::KIND,
    #[cfg(feature = "gcp")]
    &targets::gcp::functions::KIND,
    #[cfg(feature = "gcp")]
    &targets::gcp::pubsub::KIND,
    #[cfg(feature = "gcp")]
    &targets::gcp::storage::KIND,
    &targets::memorystore::MEMCACHED,
    #[cfg(feature = "redis")]
    &targets::memorystore::REDIS,
    #[cfg(feature = "sql")]
    &targets::sql::CLOUD_SQL_MYSQL,
    #[cfg(feature = "sql")]
    &targets::sql::CLOUD_SQL_POSTGRES,
    #[cfg(feature = "azure")]
    &targets::azure::blob::KIND,
    #[cfg(feature = "azure")]
    &targets::azure::queue::KIND,
    #[cfg(feature = "amqp1")]
    &targets::azure::eventhubs::KIND,
    #[cfg(feature = "amqp1")]
    &targets::azure::servicebus::KIND,
    #[cfg(feature = "sql")]
    &targets::sql::AZURE_MYSQL,
    #[cfg(feature = "sql")]
    &targets::sql::AZURE_POSTGRES,
    #[cfg(feature = "consul")]
    &targets::consul::KIND,
];

/// The kinds of sources that this program was built with.
pub static SOURCES: &[&SourceKind] = &[
    #[cfg(feature = "http")]
    &crate::sources::http::KIND,
    #[cfg(feature = "filesystem")]
    &crate::sources::filesystem::KIND,
    #[cfg(feature = "s3")]
    &crate::sources::s3::MINIO,
    #[cfg(feature = "s3")]
    &crate::sources::s3::AWS,
    #[cfg(feature = "stomp")]
    &crate::sources::activemq::KIND,
    #[cfg(feature = "kafka")]
    &crate::sources::kafka::KIND,
    #[cfg(feature = "mqtt")]
    &crate::sources::mqtt::KIND,
    #[cfg(feature = "nats")]
    &crate::sources::nats::KIND,
    #[cfg(feature = "amqp")]
    &crate::sources::rabbitmq::KIND,
    #[cfg(feature = "sql")]
    &crate::sources::postgres::KIND,
    #[cfg(feature = "aws")]
    &crate::sources::sqs::KIND,
    #[cfg(feature = "gcp")]
    &crate::sources::pubsub::KIND,
    #[cfg(feature = "amqp1")]
    &crate::sources::amqp::KIND,
    #[cfg(feature = "amqp1")]
    &crate::sources::eventhubs::KIND,
    #[cfg(feature = "amqp1")]
    &crate::sources::servicebus::KIND,
];
