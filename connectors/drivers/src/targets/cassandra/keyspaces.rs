//! Amazon Keyspaces, with service-specific credentials or a Signature Version 4 login.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Target, TargetKind, Values, field_list};
use scylla::authentication::{AuthError, AuthenticatorProvider, AuthenticatorSession};

use super::cluster::{self, Cluster, Service};
use super::target::Cassandra;
use super::{
    CA_CERT, CONNECT_TIMEOUT, DEFAULT_KEYSPACE, DEFAULT_TABLE, HOSTS, OPERATIONS, PASSWORD, PORT, STATEMENT, TIMEOUT,
    tls,
};
use crate::cloud::aws::{Credentials, Signer, credentials};
use crate::messaging::stream;
use crate::targets::keys;

/// The `aws.keyspaces` target.
pub const KEYSPACES: TargetKind = TargetKind {
    about: KindInfo {
        name: "aws.keyspaces",
        about: "Runs CQL, and reads and writes keys, in Amazon Keyspaces.",
        fields: &field_list![
            Field { about: "the service's endpoint, such as `cassandra.eu-west-1.amazonaws.com`", ..HOSTS },
            PORT.default("9142"),
            Field::text(
                "username",
                "the user of service-specific credentials; if unset, the login is signed with AWS credentials",
            ),
            PASSWORD,
            Field::text("region", "the region for a signed login; defaults to the one in `hosts`"),
            ..credentials::FIELDS,
            Field::choice(
                "consistency",
                &["LocalOne", "LocalQuorum", "One"],
                "the consistency level of reads; the service accepts only `LocalQuorum` for writes",
            )
            .default("LocalQuorum"),
            STATEMENT,
            DEFAULT_KEYSPACE,
            DEFAULT_TABLE,
            keys::KEY,
            keys::METHOD,
            keys::VALUE,
            keys::TTL,
            CA_CERT,
            Field::text("server_name", "the name in the service's certificate; defaults to the first of `hosts`"),
            CONNECT_TIMEOUT,
            TIMEOUT,
        ],
        // `tls` is the URL from which KubeMQ downloads a CA certificate that systems already trust.
        ignored: &["proto_version", "replication_factor", "tls"],
        tested_with: "a stand-in: Cassandra 5.0 with TLS and an authenticator that checks the signature",
        notes: "It works like `stores.cassandra`, and always uses TLS. The service ignores write timestamps by \
             default, so only messages for different partitions are written concurrently. While the table is throttled \
             or being created, the binding waits.",
        example: "hosts: cassandra.eu-west-1.amazonaws.com\naws_key: AKIAEXAMPLE\naws_secret_key: secret\n\
                  statement: INSERT INTO shop.orders (id, body) VALUES (:message_id, :body)",
        api_restriction: crate::cloud::aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { create(&settings.values) }.boxed(),
};

fn create(values: &Values) -> Result<Box<dyn Target>, Failure> {
    // The service changes its schema in the background, and has no versions to compare.
    let mut builder = cluster::builder(values)?.auto_await_schema_agreement(false);
    let (host, _) = stream::address(values.list(HOSTS.name).first().unwrap_or(&""), 0)?;
    let name = values.optional("server_name").or_else(|| host.parse::<IpAddr>().is_err().then_some(host.as_str()));
    builder = builder.tls_context(Some(tls::context(values, name)?));
    if !values.has("username") {
        let region = values.optional("region").or_else(|| region_of(&host));
        let region = region.ok_or_else(|| Failure::permanent("`hosts` does not show the region: set `region`"))?;
        let signer = Signer::new(Credentials::read(values, region)?, "cassandra", region)?;
        builder = builder.authenticator_provider(Arc::new(SignedLogin(signer)));
    } else if [credentials::KEY, credentials::PROFILE, credentials::ROLE].iter().any(|field| values.has(field.name)) {
        return Err(Failure::permanent("set either `username` or AWS credentials, not both"));
    }
    Cassandra::create(Cluster::new(builder, Service::Keyspaces, values)?, values)
}

/// Finds the region in the name of a public, FIPS or VPC endpoint.
fn region_of(host: &str) -> Option<&str> {
    let mut labels = host.split('.').skip_while(|label| !matches!(*label, "cassandra" | "cassandra-fips"));
    labels.nth(1).filter(|label| label.contains('-'))
}

/// Signs each connection's challenge, with the credentials that are valid at that time.
struct SignedLogin(Signer);

#[async_trait]
impl AuthenticatorProvider for SignedLogin {
    async fn start_authentication_session(
        &self,
        _: &str,
    ) -> Result<(Option<Vec<u8>>, Box<dyn AuthenticatorSession>), AuthError> {
        Ok((Some(b"SigV4\0\0".to_vec()), Box::new(Self(self.0.clone()))))
    }
}

#[async_trait]
impl AuthenticatorSession for SignedLogin {
    async fn evaluate_challenge(&mut self, challenge: Option<&[u8]>) -> Result<Option<Vec<u8>>, AuthError> {
        let challenge = String::from_utf8_lossy(challenge.unwrap_or_default());
        let nonce = challenge.split(',').find_map(|part| part.strip_prefix("nonce="));
        let login = self.0.keyspaces_login(nonce.ok_or("the server's challenge has no nonce")?).await;
        login.map(|login| Some(login.into_bytes())).map_err(|failure| failure.to_string())
    }

    async fn success(&mut self, _: Option<&[u8]>) -> Result<(), AuthError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_is_found_in_the_endpoint() {
        for host in ["cassandra.us-east-1.amazonaws.com", "vpce-1-a.cassandra.us-east-1.vpce.amazonaws.com"] {
            assert_eq!(region_of(host), Some("us-east-1"));
        }
        assert_eq!([region_of("127.0.0.1"), region_of("cassandra.example.com")], [None; 2]);
    }
}
