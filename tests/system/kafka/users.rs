//! Guarantee: Kafka clients log in as users with SCRAM or PLAIN, beside clients with tokens.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kafka_protocol::messages::*;
use kubemq_tests::Server;
use kubemq_tests::operator::{kubemq, printed};
use ring::{digest, hmac, pbkdf2};
use serde_json::{Value, json};

use super::connection::{CLIENT_ID, Connection, text};
use super::error_codes::*;
use super::raw::batch_of;
use super::security::{logged_in, plain, token, with_policy};
use super::{address, with_kafka};
use crate::security::users::{ADMIN, PASSWORD, api_as, put_orders, with_users};

const SHA_256: &str = "SCRAM-SHA-256";
const SHA_512: &str = "SCRAM-SHA-512";
const CLIENT_NONCE: &str = "client-nonce";

/// A SCRAM client that has the server's challenge.
struct Scram {
    kafka: Connection,
    mechanism: &'static str,
    /// An old client sends bare frames, and repeats its nonce as librdkafka did.
    is_old: bool,
    first: String,
    challenge: String,
}

impl Scram {
    async fn start(server: &Server, mechanism: &'static str, user: &str, is_old: bool) -> Self {
        let mut kafka = Connection::open(&address(server)).await;
        let handshake = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
        assert_eq!(kafka.call(i16::from(!is_old), &handshake).await.error_code, 0);

        let first = format!("n={user},r={CLIENT_NONCE}");
        let message = format!("n,,{first}");
        let mut client = Self { kafka, mechanism, is_old, first, challenge: String::new() };
        client.challenge = client.exchange(message).await.unwrap();
        client
    }

    async fn exchange(&mut self, message: String) -> Result<String, String> {
        if self.is_old {
            self.kafka.write_frame(message.as_bytes()).await;
            return Ok(String::from_utf8(self.kafka.read_frame().await.unwrap().to_vec()).unwrap());
        }

        let response = self.kafka.call(2, &SaslAuthenticateRequest::default().with_auth_bytes(message.into())).await;
        if response.error_code == SASL_AUTHENTICATION_FAILED {
            self.kafka.assert_closed().await;
            return Err(response.error_message.unwrap().to_string());
        }
        Ok(String::from_utf8(response.auth_bytes.to_vec()).unwrap())
    }

    fn attribute(&self, prefix: &str) -> &str {
        self.challenge.split(',').find_map(|attribute| attribute.strip_prefix(prefix)).unwrap()
    }

    async fn finish(mut self, password: &str) -> Result<Connection, String> {
        let algorithm = if self.mechanism == SHA_256 { hmac::HMAC_SHA256 } else { hmac::HMAC_SHA512 };
        let derivation =
            if self.mechanism == SHA_256 { pbkdf2::PBKDF2_HMAC_SHA256 } else { pbkdf2::PBKDF2_HMAC_SHA512 };
        let sign =
            |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(algorithm, key), text.as_bytes()).as_ref().to_vec();

        let salt = STANDARD.decode(self.attribute("s=")).unwrap();
        let mut salted = vec![0; algorithm.digest_algorithm().output_len()];
        pbkdf2::derive(derivation, self.attribute("i=").parse().unwrap(), &salt, password.as_bytes(), &mut salted);

        let without_proof = format!("c=biws,r={}{}", if self.is_old { CLIENT_NONCE } else { "" }, self.attribute("r="));
        let signed = format!("{},{},{without_proof}", self.first, self.challenge);
        let client_key = sign(&salted, "Client Key");
        let signature = sign(digest::digest(algorithm.digest_algorithm(), &client_key).as_ref(), &signed);
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(left, right)| left ^ right).collect();

        let reply = self.exchange(format!("{without_proof},p={}", STANDARD.encode(proof))).await?;
        assert_eq!(reply, format!("v={}", STANDARD.encode(sign(&sign(&salted, "Server Key"), &signed))));
        Ok(self.kafka)
    }
}

#[tokio::test]
async fn a_user_has_its_grants_with_every_mechanism_and_a_token_of_its_name_has_none() {
    let policy = r#"[{"ClientID": "orders", "Channel": "shared", "EventsStore": true, "Write": true}]"#;
    let mut options = with_kafka(with_users(), &[]);
    options.environment.extend(with_policy(policy, &[]).environment);
    let server = Server::start_with(options).await;
    put_orders(&server, PASSWORD).await;

    let mut clients = vec![logged_in(&server, plain("orders", PASSWORD)).await];
    clients[0].create("shop.a", 1).await;
    clients[0].create("shared", 1).await;
    for (mechanism, is_old) in [(SHA_256, false), (SHA_512, false), (SHA_256, true)] {
        clients.push(Scram::start(&server, mechanism, "orders", is_old).await.finish(PASSWORD).await.unwrap());
    }
    for mut kafka in clients {
        kafka.produce("shop.a", 0, batch_of(&["x"])).await.unwrap();
        assert_eq!(kafka.fetch("shared", 0, 0).await, Err(TOPIC_AUTHORIZATION_FAILED));
    }

    let mut with_token = logged_in(&server, plain("orders", &token("orders", 600))).await;
    with_token.produce("shared", 0, batch_of(&["x"])).await.unwrap();
    assert_eq!(with_token.fetch("shop.a", 0, 0).await, Err(TOPIC_AUTHORIZATION_FAILED));
}

#[tokio::test]
async fn scram_treats_unknown_names_and_outdated_passwords_like_wrong_ones() {
    let server = Server::start_with(with_kafka(with_users(), &[])).await;
    put_orders(&server, PASSWORD).await;
    let start = async |user: &str| Scram::start(&server, SHA_256, user, false).await;

    let known = start("orders").await;
    let unknown = start("unknown").await;
    assert_eq!(unknown.challenge.len(), known.challenge.len());
    assert_eq!(unknown.attribute("s="), start("unknown").await.attribute("s="));
    assert_ne!(unknown.attribute("s="), start("other").await.attribute("s="));

    let error = known.finish("another-password").await.err();
    assert!(error.is_some());
    assert_eq!(unknown.finish(PASSWORD).await.err(), error);

    let overtaken = start("orders").await;
    put_orders(&server, "another-password").await;
    assert_eq!(overtaken.finish(PASSWORD).await.err(), error);
    assert_eq!(server.metric("kubemq_refused_callers_total"), 3.0);

    let mut unfinished = start("orders").await;
    assert_eq!(unfinished.kafka.try_call(12, &MetadataRequest::default()).await, None);
}

#[tokio::test]
async fn scram_accepts_both_passwords_during_a_rotation() {
    let server = Server::start_with(with_kafka(with_users(), &[])).await;
    let admin = api_as(&server, ADMIN);
    let user = put_orders(&server, PASSWORD).await;
    let log_in = async |mechanism, password: &str| {
        Scram::start(&server, mechanism, "orders", false).await.finish(password).await
    };

    let rotation = json!({"spec": user["spec"], "password": "another-password", "keepPrevious": true});
    admin.ok("PUT", "/users/orders", &rotation).await;
    let mut outdated = log_in(SHA_512, PASSWORD).await.unwrap();
    let mut current = log_in(SHA_256, "another-password").await.unwrap();
    let listed = admin.get("/clients").await;
    assert_eq!(listed["items"].as_array().unwrap().len(), 1, "an idle connection is listed for its password");
    assert_eq!(listed["items"][0]["usesPreviousPassword"], true);
    let table = kubemq(&["clients", "list", "--address", &server.grpc(), "--token", ADMIN]).await;
    assert!(printed(&table, 0).contains(" previous"));

    admin.ok("DELETE", "/users/orders/previous-password", &Value::Null).await;
    outdated.assert_closed().await;
    current.create("shop.a", 1).await;
    current.produce("shop.a", 0, batch_of(&["x"])).await.unwrap();
    admin.get_when("/clients", |page| page["items"][0]["clientId"] == format!("{CLIENT_ID} (orders)")).await;
    assert!(log_in(SHA_256, PASSWORD).await.is_err());
}

#[tokio::test]
async fn the_administration_of_acls_and_scram_names_the_command_to_use() {
    let server = super::start(&[]).await;
    let mut kafka = Connection::open(&address(&server)).await;
    let alter = AlterUserScramCredentialsRequest::default().with_upsertions(vec![Default::default()]);

    let mut described = kafka.call(0, &DescribeUserScramCredentialsRequest::default()).await;
    assert_eq!(described.error_code, 0, "librdkafka crashes on an error for the whole request");

    let errors = [
        kafka.call(1, &DescribeAclsRequest::default()).await.error_message,
        described.results.remove(0).error_message,
        kafka.call(0, &alter).await.results.remove(0).error_message,
    ];
    for error in errors {
        assert!(error.unwrap().contains("`kubemq users"));
    }
}
