//! The configuration of the Kafka port.

use std::net::IpAddr;
use std::time::Duration;

use kubemq_port_kafka::types::TopicDefaults;
use kubemq_port_kafka::{KafkaEndpoint, KafkaSettings};
use kubemq_schema::address::Address;

use super::checked::Checked;
use super::cluster::is_loopback;
use super::key::Key;
use super::keys;
use super::load::Problem;
use crate::cluster::Cluster;

/// The max length of a host name.
const MAX_HOST_BYTES: usize = 253;

/// Returns `None` if the port is off.
pub(super) fn listener(
    checked: &Checked,
    cluster: Option<&Cluster>,
    security: &kubemq_security::Options,
    problems: &mut Vec<Problem>,
) -> Option<KafkaSettings> {
    if !checked.is_on(&keys::KAFKA_ENABLE) {
        return None;
    }
    if !cfg!(feature = "kafka-listener") {
        problems
            .push(Problem::of_key(&keys::KAFKA_ENABLE, "this program was built without the feature kafka-listener"));
    }

    let has_remote_nodes = cluster.is_some_and(|cluster| !cluster.plan.nodes.values().all(|it| is_loopback(it)));
    if has_remote_nodes && security.local_only.clients {
        let text = "Kafka clients connect to every node, but each serves only its own machine: turn on authentication, or \
             set `grpc.bindAddress`";
        problems.push(Problem::of_key(&keys::KAFKA_ENABLE, text));
    }

    let peer_host = cluster.and_then(|cluster| Address::parse(cluster.plan.address())).map(|own| own.host.to_owned());
    let main = KafkaEndpoint {
        address: checked.address(&keys::GRPC_BIND, &keys::KAFKA_PORT),
        advertised_host: host(checked, &keys::KAFKA_ADVERTISED_HOST, problems).or(peer_host),
        advertised_port: port(checked, &keys::KAFKA_ADVERTISED_PORT),
    };

    Some(KafkaSettings {
        main,
        external: external(checked, problems),
        auto_create_topics: checked.is_on(&keys::KAFKA_AUTO_CREATE),
        topic_defaults: TopicDefaults {
            partitions: u16::try_from(checked.number(&keys::KAFKA_DEFAULT_PARTITIONS)).unwrap_or(1),
            max_batch_bytes: checked.size(&keys::KAFKA_MAX_MESSAGE_BYTES),
        },
        max_transaction_timeout: Duration::from_secs(checked.number(&keys::KAFKA_MAX_TRANSACTION_TIMEOUT)),
    })
}

fn external(checked: &Checked, problems: &mut Vec<Problem>) -> Option<KafkaEndpoint> {
    let address = checked.address(&keys::GRPC_BIND, &keys::KAFKA_EXTERNAL_PORT);
    let advertised_host = host(checked, &keys::KAFKA_EXTERNAL_ADVERTISED_HOST, problems);
    let advertised_port = port(checked, &keys::KAFKA_EXTERNAL_ADVERTISED_PORT);

    if address.port() == 0 {
        if advertised_host.is_some() || advertised_port.is_some() {
            problems
                .push(Problem::of_key(&keys::KAFKA_EXTERNAL_PORT, "set it, or remove the external advertised address"));
        }
        return None;
    }

    if advertised_host.is_none() {
        let text = "set it to the host at which clients reach kafka.externalPort";
        problems.push(Problem::of_key(&keys::KAFKA_EXTERNAL_ADVERTISED_HOST, text));
    }
    Some(KafkaEndpoint { address, advertised_host, advertised_port })
}

fn host(checked: &Checked, key: &Key, problems: &mut Vec<Problem>) -> Option<String> {
    let configured = checked.text(key);
    if configured.is_empty() {
        return None;
    }

    let host = configured.trim_matches(['[', ']']).to_owned();
    if !is_reachable_host(&host) {
        let text = format!("\"{configured}\" is not a host that clients can connect to; give it without a port");
        problems.push(Problem::of_key(key, text));
    }
    Some(host)
}

fn port(checked: &Checked, key: &Key) -> Option<u16> {
    u16::try_from(checked.number(key)).ok().filter(|port| *port > 0)
}

fn is_reachable_host(host: &str) -> bool {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    match host.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => (1..=MAX_HOST_BYTES).contains(&host.len()) && host.bytes().all(is_name_byte),
    }
}

#[cfg(test)]
#[cfg(feature = "kafka-listener")]
mod tests {
    use crate::config::{Config, InvalidConfig, Sources};

    fn load(variables: &str) -> Result<Config, InvalidConfig> {
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        let environment = pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        Config::load(&Sources { environment, ..Sources::default() })
    }

    fn advertised_host(variables: &str) -> Result<Option<String>, InvalidConfig> {
        Ok(load(&format!("CONNECTORS_KAFKA_ENABLE=true {variables}"))?.kafka.unwrap().main.advertised_host)
    }

    #[test]
    fn the_variables_of_other_programs_open_no_port() {
        assert_eq!(load("KAFKA_ENABLE=true KAFKA_PORT=kafka:9092").unwrap().kafka, None);
    }

    #[test]
    fn the_external_port_and_its_host_need_each_other() {
        for (variable, missing) in [
            ("KUBEMQ_KAFKA_EXTERNAL_PORT=9094", "`kafka.externalAdvertisedHost`"),
            ("KUBEMQ_KAFKA_EXTERNAL_ADVERTISED_HOST=localhost", "`kafka.externalPort`"),
        ] {
            let error = advertised_host(variable).unwrap_err().to_string();
            assert!(error.contains(missing), "{error}");
        }
    }

    #[test]
    fn nodes_on_several_machines_must_serve_each_others_clients() {
        let cluster = "KUBEMQ_HOST=a KUBEMQ_PEERS=a=one:1,b=two:1 CLUSTER_SECRET=0123456789abcdef0123456789abcdef";

        let error = advertised_host(cluster).unwrap_err().to_string();
        assert!(error.contains("each serves only its own machine"), "{error}");
        assert_eq!(advertised_host(&format!("{cluster} GRPC_BIND_ADDRESS=::")), Ok(Some("one".to_owned())));
    }

    #[test]
    fn the_advertised_host_is_configured_or_that_of_the_peer_address() {
        let cluster = "KUBEMQ_HOST=a KUBEMQ_PEERS=a=[::1]:1,b=[::1]:2";
        assert_eq!(advertised_host(""), Ok(None));
        assert_eq!(advertised_host(cluster), Ok(Some("::1".to_owned())));
        let configured = format!("{cluster} KUBEMQ_KAFKA_ADVERTISED_HOST=kafka.example");
        assert_eq!(advertised_host(&configured), Ok(Some("kafka.example".to_owned())));
        for host in ["0.0.0.0", "kafka:9092", "PLAINTEXT://kafka"] {
            let error = advertised_host(&format!("KUBEMQ_KAFKA_ADVERTISED_HOST={host}")).unwrap_err().to_string();
            assert!(error.contains("is not a host that clients can connect to"), "{error}");
        }
    }
}
