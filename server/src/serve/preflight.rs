//! Finds what would prevent a start or all connections, without binding a port, contacting a server or writing anything.

use std::net::SocketAddr;
use std::path::Path;

use kubemq_node::types::certificates::CertificateExpiries;
use kubemq_runtime::{Runtime, chain};

use crate::auth::{self, Source};
use crate::config::Config;
use crate::peers::secret;

/// Loads the certificates, keys, policy, routing table and cluster credentials as a start does, and checks the ports,
/// the data directory and the bindings. Returns one message for each problem.
pub async fn preflight(config: &Config, runtime: &Runtime) -> Vec<String> {
    super::install_crypto_provider();
    let is_local = |source: &Source| matches!(source, Source::Text(_) | Source::File(_));
    let auth::Options { certificates, tokens, policy, .. } = config.security.clone();
    let none = auth::Options::default;
    // One at a time, so that all problems are reported together.
    let parts = [
        auth::Options { certificates, ..none() },
        auth::Options { tokens: tokens.filter(|tokens| is_local(&tokens.key)), ..none() },
        auth::Options { policy: policy.filter(|policy| is_local(&policy.source)), ..none() },
    ];
    let mut problems = Vec::new();
    let expiries = CertificateExpiries::default();
    for part in parts {
        problems.extend(auth::start(&part, &expiries, runtime).await.err().map(|error| chain(&error).to_string()));
    }
    let routing = config.routing.as_ref().filter(|routing| routing.table.as_ref().is_some_and(is_local));
    problems.extend(super::routing::start(routing, runtime).await.err().map(|error| error.to_string()));
    if let Some(cluster) = &config.cluster {
        let loaded = secret::load(&cluster.protection, &cluster.name, &expiries, runtime).await;
        problems.extend(loaded.err().map(|error| chain(&error).to_string()));
    }
    let now = runtime.clock.wall();
    let expired = expiries.all().into_iter().filter(|expiry| expiry.has_expired(now));
    problems.extend(expired.map(|expiry| format!("{}: renew it", expiry.describe(now))));
    problems.extend(config.bindings.problems.iter().map(|it| format!("{}: {}", it.location, it.text)));
    problems.extend(crate::bindings::check(&config.bindings.all));
    problems.extend(shared_ports(config));
    problems.extend(unusable_directory(&config.data));
    problems
}

fn shared_ports(config: &Config) -> Vec<String> {
    let rest = config.rest.enable && config.rest.port_is_explicit;
    let ports = [
        Some(("api.port", config.api.address)),
        Some(("grpc.port", config.grpc.address)),
        rest.then_some(("rest.port", config.rest.address)),
        config.kafka.as_ref().map(|kafka| ("kafka.port", kafka.main.address)),
        config.kafka.as_ref().and_then(|kafka| Some(("kafka.externalPort", kafka.external.as_ref()?.address))),
        config.cluster.as_ref().map(|cluster| ("cluster.port", cluster.address)),
    ];
    let ports: Vec<(&str, SocketAddr)> = ports.into_iter().flatten().filter(|(_, it)| it.port() != 0).collect();
    let mut problems = Vec::new();
    for (at, (name, one)) in ports.iter().enumerate() {
        for (other_name, other) in &ports[..at] {
            let overlap = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
            if overlap && one.port() == other.port() {
                problems.push(format!("`{name}` and `{other_name}` are both {}: change one of them", one.port()));
            }
        }
    }
    problems
}

/// Permissions are not checked, because the server may run as another user.
fn unusable_directory(data: &Path) -> Option<String> {
    let file = data.ancestors().find(|path| path.exists()).filter(|path| !path.is_dir())?;
    Some(format!("`store.storePath` cannot be used: {} is not a directory", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Sources;

    #[tokio::test]
    async fn what_would_prevent_a_start_is_found() {
        let tokens = "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_FILE_PATH=src/auth/fixtures/rsa.pub.pem \
             AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE";
        let rows = [
            (String::new(), None),
            (format!("{tokens}=RS256"), None),
            (format!("{tokens}=ES256"), Some("invalid token key")),
            (format!("{tokens}=HS256"), Some("this signature type needs a shared secret")),
            ("SECURITY_CERT_FILENAME=none.pem SECURITY_KEY_DATA=x".to_owned(), Some("none.pem cannot be read")),
            ("AUTHORIZATION_ENABLE=1 AUTHORIZATION_POLICY_DATA=[{".to_owned(), Some("Error 413")),
            ("KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:1,b=h:2 CLUSTER_SECRET=short".to_owned(), Some("at least 16 characters")),
            ("ROUTING_ENABLE=1 ROUTING_DATA=[{}]".to_owned(), Some("invalid routing table entry key")),
            ("ROUTING_ENABLE=1 ROUTING_FILE_PATH=none.json".to_owned(), Some("cannot read the routing table")),
            ("GRPC_PORT=8080".to_owned(), Some("`grpc.port` and `api.port` are both 8080")),
            ("KUBEMQ_DATA=Cargo.toml/data".to_owned(), Some("Cargo.toml is not a directory")),
        ];
        for (given, expected) in rows {
            let pairs = given.split_whitespace().filter_map(|pair| pair.split_once('='));
            let environment = pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
            let config = Config::load(&Sources { environment, ..Sources::default() }).unwrap();
            let problems = preflight(&config, &Runtime::real()).await.concat();
            assert!(expected.map_or(problems.is_empty(), |text| problems.contains(text)), "{given}: {problems}");
        }
    }
}
