//! The Kafka port.

mod admin_calls;
mod apache;
mod clients;
mod cluster;
mod compression;
mod connection;
mod dashboard;
mod epochs;
mod error_codes;
mod features;
mod full_disk;
mod keep_offsets;
mod limits;
mod migrate;
mod native;
mod newest;
#[cfg(target_os = "linux")]
mod old_records;
pub(crate) mod older_formats;
mod packs;
mod producers;
mod quotas;
mod raw;
mod records_for_operators;
mod scenarios;
pub(crate) mod security;
mod settings;
mod stalled;
#[cfg(target_os = "linux")]
mod timestamps;
mod token_groups;
mod topic_mistakes;
mod transactions;
mod transactions_operators;
mod users;
mod whole_batches;
mod whole_groups;

use kubemq_tests::cluster::Cluster;
use kubemq_tests::process::free_port;
use kubemq_tests::{Options, Server};

/// Adds the Kafka port, and `key=value` settings, to a server's options.
pub(crate) fn with_kafka(mut options: Options, settings: &[&str]) -> Options {
    options.set(&["kafka.enable=true", "kafka.port=0"]);
    options.set(settings);
    options
}

async fn start(settings: &[&str]) -> Server {
    Server::start_with(with_kafka(Options::default(), settings)).await
}

/// Returns the address of a server's Kafka port, from its ready line.
fn address(server: &Server) -> String {
    let ready = server.ready().expect("a ready line");
    format!("127.0.0.1:{}", ready["kafka"].as_str().unwrap().rsplit(':').next().unwrap())
}

/// Three nodes whose Kafka ports stay the same when they restart.
struct KafkaCluster {
    cluster: Cluster,
    addresses: [String; 3],
    _reserved_ports: [tokio::net::TcpSocket; 3],
}

impl KafkaCluster {
    async fn start(settings: &[&str]) -> Self {
        let mut prepared = Self::prepare(settings);
        prepared.cluster.start_all().await;
        prepared
    }

    fn prepare(settings: &[&str]) -> Self {
        let ports = [(); 3].map(|()| free_port());
        let options = |node: usize| {
            let port = format!("kafka.port={}", ports[node].1);
            with_kafka(Options::default(), &[settings, &[&port]].concat())
        };
        let cluster = Cluster::prepare(options);
        let addresses = ports.each_ref().map(|(_, port)| format!("127.0.0.1:{port}"));
        Self { cluster, addresses, _reserved_ports: ports.map(|(socket, _)| socket) }
    }
}
