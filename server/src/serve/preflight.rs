//! Finds what would prevent a start or all connections, without binding a port, contacting a server or writing anything.

use std::net::SocketAddr;
use std::path::Path;

use kubemq_access::port::Priority;
use kubemq_bindings as bindings;
use kubemq_runtime::{Runtime, chain};
use kubemq_status::{CertificateExpiries, ProtectionStatus};

use super::{routing, warnings};
use crate::cluster::secret;
use crate::config::Config;
use crate::ports;
use crate::ports::Ports;

/// The result of [`preflight`].
#[derive(Debug, Default)]
pub struct Preflight {
    /// What would prevent a start or all connections.
    pub problems: Vec<String>,
    /// What a start would warn about, in addition to the warnings in the [`Config`].
    pub warnings: Vec<String>,
}

/// Loads the certificates, keys, policy, routing table and the credentials of the cluster and the bucket as a start
/// does, and checks the ports, the data directory and the bindings.
pub async fn preflight(config: &Config, runtime: &Runtime) -> Preflight {
    super::install_crypto_provider();
    let mut found = Preflight::default();
    let expiries = CertificateExpiries::default();
    Box::pin(found.check_security(&config.security, &expiries, runtime)).await;

    let table = config.routing.as_ref().and_then(|routing| routing.table.as_ref());
    if let Some(table) = table.filter(|table| table.url().is_none()) {
        match routing::check(table, runtime).await {
            Ok(warnings) => found.warnings.extend(warnings),
            Err(error) => found.problems.push(error.to_string()),
        }
    }

    if let Some(cluster) = &config.cluster {
        let loaded =
            secret::load(&cluster.protection, &cluster.name, &expiries, &ProtectionStatus::default(), runtime).await;
        found.problems.extend(loaded.err().map(|error| chain(&error).to_string()));
    }

    let now = runtime.clock.wall();
    for expiry in expiries.all().into_iter().filter(|expiry| expiry.needs_renewal(now)) {
        let list = if expiry.has_expired(now) { &mut found.problems } else { &mut found.warnings };
        list.push(format!("{}: renew it", expiry.describe(now)));
    }

    if let Some(url) = &config.bucket.url {
        found.problems.extend(crate::bucket::open(url, &config.bucket, runtime).err());
    }

    found.check_bindings(config);
    found.warnings.extend(warnings::of_ports(&config.security, ports::main_address(config), config.api.address));
    found.problems.extend(shared_ports(config, runtime));
    found.problems.extend(unusable_directory(&config.data));
    found
}

impl Preflight {
    async fn check_security(
        &mut self,
        options: &kubemq_security::Options,
        expiries: &CertificateExpiries,
        runtime: &Runtime,
    ) {
        let kubemq_security::Options { certificates, tokens, local_tokens, policy, .. } = options.clone();
        let none = kubemq_security::Options::default;
        // One at a time, so that all problems are reported together.
        let parts = [
            kubemq_security::Options { certificates, ..none() },
            kubemq_security::Options { tokens: tokens.filter(|tokens| tokens.key.url().is_none()), ..none() },
            kubemq_security::Options { local_tokens, ..none() },
            kubemq_security::Options { policy: policy.filter(|policy| policy.source.url().is_none()), ..none() },
        ];

        for part in parts {
            match kubemq_security::start(&part, expiries, runtime).await.map(|security| security.access().policy()) {
                Ok(Some(policy)) => self.warnings.extend_from_slice(policy.warnings()),
                Ok(None) => {}
                Err(error) => self.problems.push(chain(&error).to_string()),
            }
        }
        self.problems
            .extend(kubemq_security::check_provider_files(options, runtime).await.err().map(|error| error.to_string()));
    }

    fn check_bindings(&mut self, config: &Config) {
        self.problems.extend(config.bindings.problems.iter().map(|it| format!("{}: {}", it.location, it.text)));
        self.problems.extend(bindings::check(&config.bindings.all));

        if config.security.authenticates() {
            for name in bindings::open_to_anyone(config.bindings.all.iter(), Some(ports::main_address(config).ip())) {
                self.warnings.push(format!(
                    "the binding {name} accepts messages from the network without authentication, although the broker \
                     requires it: set `auth`, or listen on 127.0.0.1"
                ));
            }
        }
    }
}

/// Returns a problem for each two listeners that the node needs and that have the same address.
fn shared_ports(config: &Config, runtime: &Runtime) -> Vec<String> {
    let for_clients = Ports::new(config, config.api.address.port(), &runtime.clock);
    let listeners = for_clients.all().into_iter().flat_map(|port| port.listeners());
    let required = listeners.filter(|listener| listener.priority != Priority::Optional);

    let mut ports: Vec<(&str, SocketAddr)> = vec![("api.port", config.api.address)];
    ports.extend(required.map(|listener| (listener.setting, listener.address)));
    ports.extend(config.cluster.as_ref().map(|cluster| ("cluster.port", cluster.address)));
    ports.retain(|(_, address)| address.port() != 0);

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
        let tokens = "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_FILE_PATH=security/src/fixtures/rsa.pub.pem \
             AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE";
        let provider = "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_JWKS_URL=https://a \
             AUTHENTICATION_JWT_CONFIG_AUDIENCE=b AUTHENTICATION_PROVIDER";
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
            (format!("{tokens}=RS256 AUTHENTICATION_LOCAL_TOKENS_FILE_PATH=none"), Some("the secret of local tokens")),
            (format!("{provider}_CA_FILE=Cargo.toml"), Some("must contain certificates")),
            (format!("{provider}_TOKEN_FILE=Cargo.toml"), Some("must contain one token")),
            ("GRPC_PORT=8080".to_owned(), Some("`grpc.port` and `api.port` are both 8080")),
            ("KUBEMQ_DATA=Cargo.toml/data".to_owned(), Some("Cargo.toml is not a directory")),
        ];
        for (given, expected) in rows {
            let pairs = given.split_whitespace().filter_map(|pair| pair.split_once('='));
            let environment = pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
            let config = Config::load(&Sources { environment, ..Sources::default() }).unwrap();
            let problems = preflight(&config, &Runtime::real()).await.problems.concat();
            assert!(expected.map_or(problems.is_empty(), |text| problems.contains(text)), "{given}: {problems}");
        }
    }
}
