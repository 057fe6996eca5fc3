//! Guarantee: Kafka clients authenticate with the tokens and certificates of the other ports, under the same policy.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kafka_protocol::messages::*;
use kubemq_tests::api::Api;
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::wall;
use kubemq_tests::{Options, Server};
use serde_json::json;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::connection::{Connection, connect_socket, text};
use super::error_codes::*;
use super::raw::*;
use super::transactions::Producer;
use super::{address, with_kafka};

const TOKEN_KEY: &str = "a-secret-of-more-than-thirty-two-characters";
/// The server accepts a token for this long after its expiration.
const CLOCK_SKEW_SECONDS: i64 = 60;

/// Returns a token that the server accepts for about `seconds`.
pub(crate) fn token(client: &str, seconds: i64) -> String {
    let claims = json!({"ClientID": client, "exp": wall() / 1_000_000_000 + seconds - CLOCK_SKEW_SECONDS});
    let signed = [json!({"alg": "HS256"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, TOKEN_KEY.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(ring::hmac::sign(&key, signed.as_bytes())))
}

/// Returns the options of a server that requires tokens. `writer` may write and read `orders`, and `reader` may read it.
fn with_tokens() -> Options {
    with_tokens_and(&["metrics.open=true"])
}

fn with_tokens_and(settings: &[&str]) -> Options {
    let policy = r#"[{"ClientID": "writer", "Channel": "orders", "EventsStore": true, "Read": true, "Write": true},
                     {"ClientID": "reader", "Channel": "orders", "EventsStore": true, "Read": true}]"#;
    with_policy(policy, settings)
}

/// Returns the options of a server that requires tokens, and has a policy.
pub(crate) fn with_policy(policy: &str, settings: &[&str]) -> Options {
    let options = Options::of(&[
        "AUTHENTICATION_ENABLE=true",
        &format!("AUTHENTICATION_JWT_CONFIG_KEY={TOKEN_KEY}"),
        "AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=HS256",
        "AUTHORIZATION_ENABLE=true",
        &format!("AUTHORIZATION_POLICY_DATA={policy}"),
    ]);
    with_kafka(options, settings)
}

pub(super) fn plain(user: &str, token: &str) -> (&'static str, String) {
    ("PLAIN", format!("\0{user}\0{token}"))
}

fn bearer(token: &str) -> (&'static str, String) {
    ("OAUTHBEARER", format!("n,,\x01auth=Bearer {token}\x01\x01"))
}

pub(super) async fn log_in(kafka: &mut Connection, (mechanism, message): (&str, String)) -> SaslAuthenticateResponse {
    assert_eq!(kafka.call(1, &SaslHandshakeRequest::default().with_mechanism(text(mechanism))).await.error_code, 0);
    kafka.call(2, &SaslAuthenticateRequest::default().with_auth_bytes(message.into())).await
}

pub(super) async fn logged_in(server: &Server, credentials: (&str, String)) -> Connection {
    let mut kafka = Connection::open(&address(server)).await;
    let response = log_in(&mut kafka, credentials).await;
    assert_eq!(response.error_code, 0, "{response:?}");
    kafka
}

#[tokio::test]
async fn sizes_and_topic_ids_need_the_right_to_the_topic() {
    let server = Server::start_with(with_tokens()).await;
    let mut writer = logged_in(&server, plain("writer", &token("writer", 600))).await;
    writer.create("orders", 1).await;

    let sizes = DescribeLogDirsRequest::default().with_topics(None);
    let mut fetch = fetch_request("", 0, 0).with_max_wait_ms(0);
    fetch.topics[0].topic_id = writer.call(12, &metadata_request("orders")).await.topics[0].topic_id;

    for (client, topics, error) in [("reader", 1, None), ("other", 0, Some(TOPIC_AUTHORIZATION_FAILED))] {
        let mut kafka = logged_in(&server, plain(client, &token(client, 600))).await;
        assert_eq!(kafka.call(4, &sizes).await.results[0].topics.len(), topics);
        assert_eq!(fetched(&kafka.call(13, &fetch).await).err(), error);
    }
}

#[tokio::test]
async fn the_right_to_a_topic_shows_the_lag_in_its_partitions() {
    let server = Server::start_with(with_tokens_and(&[])).await;
    let mut kafka = logged_in(&server, plain("writer", &token("writer", 600))).await;
    kafka.create("orders", 2).await;
    assert_eq!(kafka.commit(&Member::outside("billing"), "orders", 1, 0).await, 0);
    let port = Rest::new(server.http());
    for (client, is_shown) in [("reader", true), ("other", false)] {
        let bearer = format!("Bearer {}", token(client, 600));
        let metrics = port.call("GET", "/metrics", &[("Authorization", bearer.as_str())], "").await;
        assert_eq!((metrics.status, metrics.text.contains("orders~1")), (200, is_shown), "{client}");
    }
}

#[tokio::test]
async fn before_a_login_only_versions_and_sasl_are_served() {
    let server = Server::start_with(with_tokens()).await;
    let open = async || Connection::open(&address(&server)).await;
    let mut kafka = open().await;
    assert_eq!(kafka.call(0, &ApiVersionsRequest::default()).await.error_code, 0);
    assert_eq!(kafka.try_call(12, &metadata_request("orders")).await, None);
    assert_eq!(open().await.try_call(9, &produce_request("orders", 0, batch_of(&["x"]))).await, None);

    let mut kafka = open().await;
    kafka.write(&(64 * 1024 + 1_u32).to_be_bytes()).await;
    kafka.assert_closed().await;

    let mut kafka = open().await;
    let response = kafka.call(1, &SaslHandshakeRequest::default().with_mechanism(text("SCRAM-SHA-256"))).await;
    assert_eq!(
        (response.error_code, response.mechanisms),
        (UNSUPPORTED_SASL_MECHANISM, vec![text("PLAIN"), text("OAUTHBEARER")])
    );
    kafka.assert_closed().await;
    assert_eq!(open().await.call(2, &SaslAuthenticateRequest::default()).await.error_code, ILLEGAL_SASL_STATE);

    let rejected = [plain("writer", "wrong"), bearer(&token("writer", -5)), plain("writer", &token("reader", 600))];
    for credentials in rejected {
        let mut kafka = open().await;
        assert_eq!(log_in(&mut kafka, credentials).await.error_code, SASL_AUTHENTICATION_FAILED);
        kafka.assert_closed().await;
    }
    assert_eq!(server.metric("kubemq_refused_callers_total"), 3.0);
}

#[tokio::test]
async fn the_policy_applies_to_the_client_of_the_token() {
    let server = Server::start_with(with_tokens()).await;
    let mut writer = logged_in(&server, plain("writer", &token("writer", 600))).await;
    writer.create("orders", 1).await;
    assert_eq!(writer.produce("orders", 0, batch_of(&["x"])).await, Ok(0));
    assert_eq!(writer.try_create(new_topic("payroll", 1)).await, TOPIC_AUTHORIZATION_FAILED);

    let mut reader = logged_in(&server, bearer(&token("reader", 600))).await;
    assert_eq!(values(&reader.fetch("orders", 0, 0).await.unwrap()), ["x"]);
    assert_eq!(reader.produce("orders", 0, batch_of(&["x"])).await, Err(TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(reader.call(3, &join_request("billing", "payroll")).await.error_code, GROUP_AUTHORIZATION_FAILED);

    // After version 0 of the handshake, the token comes outside any request.
    let mut other = Connection::open(&address(&server)).await;
    assert_eq!(other.call(0, &SaslHandshakeRequest::default().with_mechanism(text("PLAIN"))).await.error_code, 0);
    other.write_frame(plain("other", &token("other", 600)).1.as_bytes()).await;
    assert_eq!(other.read_frame().await.unwrap(), "");
    assert_eq!(other.fetch("orders", 0, 0).await, Err(TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(other.call(12, &MetadataRequest::default().with_topics(None)).await.topics, []);
}

#[tokio::test]
async fn permission_and_size_are_checked_before_a_batch_is_decoded() {
    let server = Server::start_with(with_tokens()).await;
    let mut writer = logged_in(&server, bearer(&token("writer", 600))).await;
    let mut reader = logged_in(&server, bearer(&token("reader", 600))).await;
    writer.create("orders", 1).await;
    let malformed = |size: usize| bytes::Bytes::from(vec![0_u8; size]);

    assert_eq!(reader.produce("orders", 0, malformed(100)).await, Err(TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(writer.produce("orders", 1, malformed(100)).await, Err(UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(writer.produce("orders", 0, malformed(2 << 20)).await, Err(MESSAGE_TOO_LARGE));
    assert!(matches!(writer.produce("orders", 0, malformed(100)).await, Err(CORRUPT_MESSAGE | INVALID_RECORD)));
}

#[tokio::test]
async fn the_overview_and_the_metrics_show_groups_near_their_limit() {
    let server = super::start(&["limits.index=1MiB"]).await;
    let mut kafka = with_topic(&address(&server), "orders", 1).await;
    let port = Rest::new(server.http());
    let is_reported = async || port.call("GET", "/api/v1/overview", &[], "").await.text.contains("too_many_groups");
    assert!(!is_reported().await);

    for job in 0..260 {
        assert_eq!(kafka.commit(&Member::outside(&format!("{job:0250}")), "orders", 0, 0).await, 0);
    }

    assert!(is_reported().await);
    let metrics = port.call("GET", "/metrics", &[], "").await.text;
    assert!(metrics.contains("kubemq_buffer_used{buffer=\"kafka_groups\"} 260"));
}

#[tokio::test]
async fn a_connection_ends_with_its_token_unless_it_authenticates_again_as_the_same_client() {
    let server = Server::start_with(with_tokens()).await;
    let mut changing = logged_in(&server, bearer(&token("writer", 600))).await;
    changing.create("orders", 1).await;
    assert_eq!(log_in(&mut changing, bearer(&token("reader", 600))).await.error_code, SASL_AUTHENTICATION_FAILED);
    changing.assert_closed().await;

    let short = token("writer", 8);
    let mut renewing = logged_in(&server, bearer(&short)).await;
    let lifetime_ms = log_in(&mut renewing, bearer(&token("writer", 600))).await.session_lifetime_ms;
    assert!((500_000..=601_000).contains(&lifetime_ms), "{lifetime_ms}");
    let mut expiring = logged_in(&server, bearer(&short)).await;
    assert_eq!(expiring.try_call(12, &fetch_request("orders", 0, 0)).await, None);
    assert_eq!(renewing.produce("orders", 0, batch_of(&["x"])).await, Ok(0));
}

#[tokio::test]
async fn without_tokens_any_password_works_and_the_user_is_the_client() {
    let policy = json!([{"ClientID": "shop", "Channel": ".*", "EventsStore": true, "Write": true}]);
    let options = Options::of(&[&format!("AUTHORIZATION_POLICY_DATA={policy}")]);
    let server = Server::start_with(with_kafka(options, &["authorization.enable=true"])).await;
    assert_eq!(
        Connection::open(&address(&server)).await.try_create(new_topic("orders", 1)).await,
        TOPIC_AUTHORIZATION_FAILED
    );
    assert_eq!(logged_in(&server, plain("shop", "anything")).await.try_create(new_topic("orders", 1)).await, 0);
}

/// Returns what a client needs to trust these files, with the certificate of `client` if given.
pub(crate) fn tls_config(files: &SecurityFiles, client: Option<&str>) -> ClientConfig {
    let certificate = |name: &str| CertificateDer::from_pem_slice(files.read(name).as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca.pem")).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(kubemq_listener::tls::crypto_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    match client {
        None => config.with_no_client_auth(),
        Some(client) => {
            let key = PrivateKeyDer::from_pem_slice(files.read(&format!("{client}.key")).as_bytes()).unwrap();
            config.with_client_auth_cert(vec![certificate(&format!("{client}.pem"))], key).unwrap()
        }
    }
}

async fn connect_with_tls(server: &Server, files: &SecurityFiles, client: Option<&str>) -> Connection {
    let config = tls_config(files, client);
    let socket = connect_socket(&address(server)).await;
    Connection::over(
        TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), socket).await.unwrap(),
    )
}

#[tokio::test]
async fn tls_and_client_certificates_are_required_as_on_the_other_ports() {
    let files = SecurityFiles::create(&["orders"]);
    let server = Server::start_with(with_kafka(files.options(&[]), &[])).await;
    let versions = ApiVersionsRequest::default();
    assert_eq!(connect_with_tls(&server, &files, None).await.try_call(0, &versions).await, None);

    let mut kafka = connect_with_tls(&server, &files, Some("orders")).await;
    assert_eq!(log_in(&mut kafka, plain("orders", &files.token("orders"))).await.error_code, 0);
    kafka.create("orders", 1).await;
    let large = "x".repeat(900_000);
    assert_eq!(kafka.produce("orders", 0, batch_of(&[&large])).await, Ok(0));
    assert_eq!(values(&kafka.fetch("orders", 0, 0).await.unwrap()), [large]);
    server.wait_for_log("failed to authenticate").await;
}

#[tokio::test]
async fn a_sender_only_produces_and_can_be_disconnected() {
    let policy = r#"[{"ClientID": "sender|other", "Channel": ".*", "EventsStore": true, "Send": true}]"#;
    let server = Server::start_with(with_policy(policy, &["api.admins=root"])).await;
    let connect = async |client: &str| logged_in(&server, plain(client, &token(client, 600))).await;

    let mut kafka = connect("sender").await;
    let first_use = metadata_request("orders").with_allow_auto_topic_creation(true);
    assert_eq!(kafka.call(12, &first_use).await.topics[0].error_code, 0);
    assert_eq!(kafka.produce("orders", 0, batch_of(&["one"])).await, Ok(0));

    assert_eq!(kafka.fetch("orders", 0, 0).await.err(), Some(TOPIC_AUTHORIZATION_FAILED));
    assert_eq!(kafka.try_create(new_topic("explicit", 2)).await, TOPIC_AUTHORIZATION_FAILED);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![text("orders")]);
    assert_eq!(kafka.call(4, &delete).await.responses[0].error_code, TOPIC_AUTHORIZATION_FAILED);

    // Taking over the id would abort the transaction of another sender.
    let mut producer = Producer::init_on(connect("other").await, "id", 600_000).await;
    producer.send("orders", 0, &["two"]).await;
    let take_over =
        InitProducerIdRequest::default().with_transactional_id(Some(text("id"))).with_transaction_timeout_ms(1000);
    assert_eq!(kafka.call(2, &take_over).await.error_code, TRANSACTIONAL_ID_AUTHORIZATION_FAILED);

    let admin = Api::of(&server).with_header("authorization", &token("root", 600));
    assert_eq!(admin.ok("POST", "/clients/disconnect", &json!({"clientId": "sender"})).await["connections"], 1);
    kafka.assert_closed().await;
    assert_eq!(producer.end(true).await, 0);
}
