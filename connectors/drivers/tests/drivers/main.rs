//! Tests of each connector kind. Those that need a real server are `#[ignore]`d; `tests/services` runs them.
#![cfg_attr(not(feature = "full"), allow(dead_code, reason = "some helpers serve only drivers that are not built"))]
#![allow(unreachable_pub, reason = "nothing in a test binary is reachable from outside")]
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run outside the simulation")]

// Shared helpers.
mod brokers;
#[cfg(feature = "cloud")]
mod clouds;
mod compliance;
mod kinds;
mod servers;
#[cfg(feature = "sql")]
mod sql;
#[allow(dead_code, reason = "the unit tests use the rest")]
#[path = "../../../src/testing.rs"]
mod testing;

#[cfg(feature = "stomp")]
mod activemq;
#[cfg(feature = "amqp1")]
mod amqp;
#[cfg(feature = "aws")]
mod aws;
#[cfg(feature = "aws")]
mod aws_signed;
#[cfg(feature = "azure")]
mod azure;
#[cfg(feature = "amqp1")]
mod azure_amqp;
#[cfg(feature = "azure")]
mod azure_files;
#[cfg(feature = "cassandra")]
mod cassandra;
#[cfg(feature = "full")]
mod cloud_setups;
mod config;
#[cfg(feature = "consul")]
mod consul;
#[cfg(feature = "couchbase")]
mod couchbase;
#[cfg(feature = "full")]
mod database_tls;
#[cfg(feature = "sql")]
mod debezium;
#[cfg(feature = "http")]
mod elasticsearch;
#[cfg(feature = "full")]
mod examples;
#[cfg(feature = "full")]
mod exposure;
#[cfg(feature = "filesystem")]
mod filesystem;
#[cfg(feature = "gcp")]
mod firebase;
#[cfg(feature = "gcp")]
mod firestore;
#[cfg(feature = "gcp")]
mod gcp;
#[cfg(feature = "gcp")]
mod gcp_rest;
#[cfg(feature = "gcp")]
mod google_emulators;
#[cfg(all(feature = "cloud", feature = "hazelcast"))]
mod hazelcast;
#[cfg(feature = "hdfs")]
mod hdfs;
#[cfg(feature = "http")]
mod http_source;
#[cfg(feature = "http")]
mod http_target;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "kafka")]
mod kafka_inspector;
mod memcached;
#[cfg(feature = "mongodb")]
mod mongodb;
#[cfg(feature = "mqtt")]
mod mqtt;
#[cfg(feature = "mssql")]
mod mssql;
#[cfg(feature = "sql")]
mod mysql;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "sql")]
mod outbox;
#[cfg(feature = "sql")]
mod postgres;
#[cfg(feature = "amqp")]
mod rabbitmq;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "rethinkdb")]
mod rethinkdb;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "gcp")]
mod spanner;
