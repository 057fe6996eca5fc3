//! Translates a binding's connection settings into librdkafka's.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::{Failure, Field, Settings, Values, field_list};
use rdkafka::ClientConfig;
use rdkafka::config::RDKafkaLogLevel;

use super::REQUEST_TIMEOUT;
use super::gate::Gate;
use crate::cloud::aws::credentials;
use crate::messaging::{stream, tls};

pub(crate) const BROKERS: Field =
    Field::list("brokers", "bootstrap brokers, as HOST:PORT").required().example("localhost:9092");
const SECURITY_PROTOCOL: Field = Field::choice(
    "security_protocol",
    &["plaintext", "ssl", "sasl_plaintext", "sasl_ssl", "sasl-plaintext", "sasl-ssl"],
    "whether to use TLS (ssl) and authentication (sasl); defaults to both if `sasl_username` is set",
);
const SASL_MECHANISM: Field = Field::choice(
    "sasl_mechanism",
    &["plain", "scram-sha-256", "scram-sha-512", "oauthbearer", MSK_IAM],
    "the SASL mechanism; `aws_msk_iam` logs in to Amazon MSK with AWS credentials",
)
.default("plain");
const SASL_USERNAME: Field =
    Field::text("sasl_username", "the SASL user name, or the OAuth client id").aliases(&["saslUsername"]);
const SASL_PASSWORD: Field =
    Field::text("sasl_password", "the SASL password, or the OAuth client secret").secret().aliases(&["saslPassword"]);
const OAUTH_TOKEN_URL: Field =
    Field::text("oauth_token_url", "with `oauthbearer`: the endpoint that issues tokens for client credentials")
        .secret()
        .example("https://login.example.com/oauth2/token");
const OAUTH_SCOPE: Field = Field::text("oauth_scope", "with `oauthbearer`: the scopes to request, separated by spaces");
const REGION: Field = Field::text("region", "with `aws_msk_iam`: the cluster's region");

/// The settings for encryption and login, which the source and the target share.
pub(crate) const SECURITY_FIELDS: &[Field] = &field_list![
    SECURITY_PROTOCOL,
    SASL_MECHANISM,
    SASL_USERNAME,
    SASL_PASSWORD,
    OAUTH_TOKEN_URL,
    OAUTH_SCOPE,
    REGION,
    ..credentials::FIELDS,
    ..tls::FIELDS,
];

/// The name that Amazon's Java library gives this login. On the wire it is OAUTHBEARER.
pub(super) const MSK_IAM: &str = "aws_msk_iam";

/// How often topics are checked for new partitions and leaders, in milliseconds.
const METADATA_REFRESH_INTERVAL_MS: &str = "10000";

/// Returns the configuration that producers and consumers share. The bootstrap addresses are in the gate.
pub(super) async fn client(settings: &Settings) -> Result<(ClientConfig, Gate), Failure> {
    let values = &settings.values;
    let mut config = ClientConfig::new();
    config
        .set_log_level(RDKafkaLogLevel::Warning)
        .set("client.id", format!("kubemq-{}", settings.binding))
        .set("topic.metadata.refresh.interval.ms", METADATA_REFRESH_INTERVAL_MS)
        .set("socket.keepalive.enable", "true")
        .set("socket.connection.setup.timeout.ms", "10000")
        .set("reconnect.backoff.max.ms", "2000")
        .set("enable.metrics.push", "false");
    let (is_encrypted, has_login) = security(values);
    let protocol = match (is_encrypted, has_login) {
        (false, false) => "plaintext",
        (true, false) => "ssl",
        (false, true) => "sasl_plaintext",
        (true, true) => "sasl_ssl",
    };
    config.set("security.protocol", protocol);
    if has_login && values.text("sasl_mechanism") == MSK_IAM {
        config.set("sasl.mechanism", "OAUTHBEARER");
    } else if has_login {
        if !values.has("sasl_username") {
            return Err(Failure::permanent("`sasl_username` is missing, but `security_protocol` requires SASL"));
        }
        config.set("sasl.mechanism", values.text("sasl_mechanism").to_ascii_uppercase());
        config.set("sasl.username", values.text("sasl_username")).set("sasl.password", values.text("sasl_password"));
    }
    if uses_oauth(values) {
        // `bindings check` stops at the first connection, which comes before the first token.
        super::tokens::Issuer::read(values)?;
    }
    // This also reports invalid certificates and keys in the same words as the other kinds do.
    let tls = is_encrypted.then(|| tls::config(values)).transpose()?.map(Arc::new);
    if is_encrypted {
        encrypt(&mut config, values);
    } else {
        tls::reject_certificates(values, "set `security_protocol` to `ssl` or `sasl_ssl`")?;
    }
    Ok((config, Gate::new(&brokers(values)?, tls).await?))
}

/// Returns the configuration that the consumers of a source share.
pub(super) async fn consumer(settings: &Settings) -> Result<(ClientConfig, Gate), Failure> {
    let values = &settings.values;
    let session_timeout = values.milliseconds("session_timeout_ms");
    let (mut config, gate) = client(settings).await?;

    config
        .set("group.id", values.text("consumer_group"))
        .set("session.timeout.ms", session_timeout.as_millis().to_string())
        .set("heartbeat.interval.ms", (session_timeout / 5).min(Duration::from_secs(3)).as_millis().to_string())
        .set("max.poll.interval.ms", session_timeout.max(Duration::from_secs(300)).as_millis().to_string())
        .set("isolation.level", values.text("isolation_level"))
        .set("allow.auto.create.topics", "false")
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        // Where to continue depends on why the offset is invalid; see `offsets`.
        .set("auto.offset.reset", "error")
        .set("check.crcs", "true")
        .set("socket.timeout.ms", REQUEST_TIMEOUT.as_millis().to_string())
        .set("max.partition.fetch.bytes", values.number("fetch_max_bytes").to_string())
        // A partition whose queue was full waits for both of these before it is fetched again.
        .set("fetch.queue.backoff.ms", "10")
        .set("fetch.wait.max.ms", "100");
    Ok((config, gate))
}

/// Returns whether the client logs in with OAuth tokens.
pub(super) fn uses_oauth(values: &Values) -> bool {
    security(values).1 && matches!(values.text("sasl_mechanism"), "oauthbearer" | MSK_IAM)
}

fn brokers(values: &Values) -> Result<Vec<(String, u16)>, Failure> {
    let brokers = values.list("brokers");
    if brokers.is_empty() {
        return Err(Failure::permanent("`brokers` is empty: give a comma-separated list of HOST:PORT"));
    }
    brokers.into_iter().map(|broker| stream::address(broker, 9092)).collect()
}

fn encrypt(config: &mut ClientConfig, values: &Values) {
    if values.flag("insecure") {
        config.set("enable.ssl.certificate.verification", "false").set("ssl.endpoint.identification.algorithm", "none");
    } else {
        config.set("ssl.ca.pem", values.optional("ca_cert").map_or_else(system_roots, str::to_owned));
    }
    if let (Some(chain), Some(key)) = (values.optional("client_certificate"), values.optional("client_key")) {
        config.set("ssl.certificate.pem", chain).set("ssl.key.pem", key);
    }
}

/// Returns the system's CA certificates in PEM. The built-in OpenSSL does not know where this system keeps them.
fn system_roots() -> String {
    let mut pem = String::new();
    for certificate in rustls_native_certs::load_native_certs().certs {
        pem.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in certificate.chunks(48) {
            STANDARD.encode_string(line, &mut pem);
            pem.push('\n');
        }
        pem.push_str("-----END CERTIFICATE-----\n");
    }
    pem
}

/// Returns whether connections use TLS, and whether they use SASL.
fn security(values: &Values) -> (bool, bool) {
    match values.text("security_protocol") {
        "" => {
            let has_login = values.has("sasl_username") || values.text("sasl_mechanism") == MSK_IAM;
            (has_login || tls::is_configured(values), has_login)
        }
        protocol => (protocol.ends_with("ssl"), protocol.starts_with("sasl")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_follows_the_settings_and_defaults_to_safe() {
        let security = |settings: &[(&str, &str)]| {
            let fields = [&[BROKERS, SECURITY_PROTOCOL, SASL_MECHANISM, SASL_USERNAME], tls::FIELDS];
            let settings = settings.iter().copied().chain([("brokers", "b")]);
            security(&Values::check(&fields, settings).unwrap())
        };
        assert_eq!(security(&[]), (false, false));
        assert_eq!(security(&[("ca_cert", "x")]), (true, false));
        assert_eq!(security(&[("sasl_username", "u")]), (true, true), "a password is not sent in plaintext by default");
        assert_eq!(security(&[("sasl_username", "u"), ("security_protocol", "SASL_PLAINTEXT")]), (false, true));
        assert_eq!(security(&[("security_protocol", "sasl-ssl")]), (true, true));
        assert_eq!(security(&[("security_protocol", "ssl")]), (true, false));
    }
}
