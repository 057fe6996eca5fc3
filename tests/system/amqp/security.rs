//! Guarantee: AMQP clients log in with the users, tokens and certificates of the other ports, and have the same rights.

use std::sync::Arc;

use kubemq_amqp_client::protocol::{
    BasicConsume, ConnectionUpdateSecret, ExchangeBind, ExchangeDelete, Method, QueueDeclare, QueuePurge,
};
use kubemq_amqp_client::{Connection, Error, Login, Properties, Table, field, table};
use kubemq_tests::process::free_port;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::{WAIT_TIMEOUT, clock};
use kubemq_tests::{Options, Server, wait_until};
use serde_json::{Value, json};
use tokio_rustls::TlsConnector;

use super::{
    ACCESS_REFUSED, CONNECTION_FORCED, NOT_ALLOWED, PRECONDITION_FAILED, close_code, code, drain, log_in, next, socket,
    with_amqp,
};
use crate::kafka::security::{tls_config, token, with_policy};
use crate::security::users::{ADMIN, PASSWORD, api_as, with_users};

async fn start_with_users() -> (Server, Connection) {
    let server = Server::start_with(with_amqp(with_users())).await;
    let owner = user_with(&server, "owner", &[">"], &["read", "write"]).await;

    (server, owner)
}

async fn as_user(server: &Server, user: &str, secret: &str) -> Result<Connection, Error> {
    log_in(server, Login { user, secret, ..Login::default() }).await
}

fn grants(patterns: &[&str], rights: &[&str]) -> Vec<Value> {
    let of_kind = |kind| patterns.iter().map(move |it| json!({"kind": kind, "pattern": it, "rights": rights}));

    ["queues", "exchanges"].into_iter().flat_map(of_kind).collect()
}

/// Creates a user with rights on the queues and exchanges that match the patterns, and logs in.
async fn user_with(server: &Server, user: &str, patterns: &[&str], rights: &[&str]) -> Connection {
    user_with_grants(server, user, grants(patterns, rights)).await
}

async fn user_with_grants(server: &Server, user: &str, grants: Vec<Value>) -> Connection {
    let body = json!({"spec": {"grants": grants}, "password": PASSWORD});
    api_as(server, ADMIN).ok("PUT", &format!("/users/{user}"), &body).await;

    as_user(server, user, PASSWORD).await.unwrap()
}

#[track_caller]
fn is_allowed<T>(result: Result<T, Error>) -> bool {
    match result {
        Ok(_) => true,
        Err(Error::ChannelClosed(ACCESS_REFUSED, _)) => false,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn the_port_is_off_until_it_is_enabled() {
    let (_reserved, port) = free_port();
    let mut server = Server::start_with(Options::of(&[&format!("amqp.port={port}")])).await;
    assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_err());

    server.kill();
    server.options().set(&["amqp.enable=true"]);
    server.restart().await;
    assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
}

#[tokio::test]
async fn each_action_needs_its_right() {
    let (server, mut owner) = start_with_users().await;
    owner.declare_exchange("x", "fanout", Table::default()).await.unwrap();
    owner.declare("q", Table::default()).await.unwrap();

    for right in ["none", "send", "read", "write"] {
        let mut amqp = match right {
            "none" => user_with(&server, right, &["other"], &["read", "write"]).await,
            _ => user_with(&server, right, &["q", "x", "new"], &[right]).await,
        };
        let may_send = matches!(right, "send" | "write");
        assert_eq!(is_allowed(amqp.publish("x", "", "m").await), may_send, "{right}");
        assert_eq!(is_allowed(amqp.publish("", "q", "m").await), may_send, "{right}");

        assert_eq!(is_allowed(amqp.declare("q", Table::default()).await), right != "none", "{right}");
        assert_eq!(is_allowed(amqp.inspect("q").await), right != "none", "{right}");
        assert_eq!(is_allowed(amqp.declare_exchange("x", "fanout", Table::default()).await), right != "none");

        let writes = [
            is_allowed(amqp.declare("new", Table::default()).await),
            is_allowed(amqp.declare_exchange("new", "direct", Table::default()).await),
            is_allowed(amqp.call(QueuePurge { queue: field("q"), no_wait: false }).await),
            is_allowed(amqp.delete("new").await),
            is_allowed(amqp.call(ExchangeDelete { exchange: field("new"), ..Default::default() }).await),
        ];
        assert_eq!(writes, [right == "write"; 5], "{right}");

        assert_eq!([is_allowed(amqp.get("q").await), is_allowed(amqp.consume("q").await)], [right == "read"; 2]);
        amqp.close().await.unwrap();
    }

    owner.bind("q", "x", "").await.unwrap();
    user_with(&server, "publisher", &["x"], &["send"]).await.publish("x", "", "routed").await.unwrap();
    assert_eq!(drain(&mut owner, "q").await, ["routed"], "the right to an exchange is enough for its queues");
}

#[tokio::test]
async fn sending_on_needs_read_on_the_source_and_write_on_the_destination() {
    let (server, mut owner) = start_with_users().await;
    for exchange in ["from.x", "to.x"] {
        owner.declare_exchange(exchange, "fanout", Table::default()).await.unwrap();
    }
    owner.declare("to.q", Table::default()).await.unwrap();

    let cases: [(&str, &[&str], &[&str]); 3] = [
        ("no-read", &["write"], &["read", "write"]),
        ("no-write", &["read", "write"], &["read", "send"]),
        ("both", &["read", "write"], &["write"]),
    ];
    for (user, on_source, on_destination) in cases {
        let grants = [grants(&["from.>"], on_source), grants(&["to.>"], on_destination)].concat();
        let mut amqp = user_with_grants(&server, user, grants).await;
        let between = ExchangeBind { source: field("from.x"), destination: field("to.x"), ..Default::default() };

        let allowed = [
            is_allowed(amqp.bind("to.q", "from.x", "").await),
            is_allowed(amqp.call(between).await),
            is_allowed(amqp.declare("from.q", table! { "x-dead-letter-exchange": "to.x" }).await),
            is_allowed(amqp.declare_exchange("from.new", "direct", table! { "alternate-exchange": "to.x" }).await),
        ];
        assert_eq!(allowed, [user == "both"; 4], "{user}");
    }
}

#[tokio::test]
async fn replies_need_no_rights_beyond_those_to_the_request() {
    let (server, mut owner) = start_with_users().await;
    owner.declare("requests", Table::default()).await.unwrap();
    let mut caller = user_with(&server, "caller", &["requests"], &["send"]).await;
    let mut responder = user_with(&server, "responder", &["requests"], &["read"]).await;

    let generated = caller.declare_exclusive("").await.unwrap();
    for queue in [generated.as_str(), "amq.rabbitmq.reply-to"] {
        caller.call(BasicConsume { queue: field(queue), no_ack: true, ..Default::default() }).await.unwrap();
        let properties = Properties { reply_to: Some(field(queue)), ..Properties::default() };
        caller.publish_with("", "requests", &properties, "request").await.unwrap();

        let request = next(&mut responder, "requests").await;
        responder.put_ack(&request);
        let address = request.properties.reply_to.unwrap();
        responder.publish("", str::from_utf8(&address).unwrap(), queue).await.unwrap();
        assert_eq!(caller.delivery().await.unwrap().text(), queue);
    }

    let auto_delete = QueueDeclare { auto_delete: true, ..Default::default() };
    let Ok(Method::QueueDeclareOk(shared)) = caller.call(auto_delete).await else { panic!("expected a declare-ok") };
    assert!(!is_allowed(responder.consume(str::from_utf8(&shared.queue).unwrap()).await));
}

#[tokio::test]
async fn a_revoked_user_loses_its_connection_and_its_messages() {
    let (server, mut owner) = start_with_users().await;
    assert_eq!(code(log_in(&server, Login::default()).await), ACCESS_REFUSED);
    assert_eq!(code(as_user(&server, "owner", "another-password").await), ACCESS_REFUSED);
    owner.declare("work", Table::default()).await.unwrap();
    owner.publish("", "work", "held").await.unwrap();

    let mut worker = user_with(&server, "worker", &["work"], &["read"]).await;
    worker.consume("work").await.unwrap();
    worker.delivery().await.unwrap();
    api_as(&server, ADMIN).ok("DELETE", "/users/worker", &Value::Null).await;

    assert_eq!(close_code(&mut worker).await, CONNECTION_FORCED);
    assert!(next(&mut owner, "work").await.redelivered);
    assert_eq!(code(as_user(&server, "worker", PASSWORD).await), ACCESS_REFUSED);
}

#[tokio::test]
async fn a_new_secret_keeps_a_consumer_beyond_the_expiry_of_its_first_token() {
    let policy = r#"[{"ClientID": "app|other", "Channel": "work", "Queues": true, "Read": true, "Write": true}]"#;
    let server = Server::start_with(with_amqp(with_policy(policy, &[]))).await;
    let update = |token: String| ConnectionUpdateSecret { new_secret: token.into(), reason: field("renewal") };
    let mut lasting = as_user(&server, "", &token("app", 600)).await.unwrap();
    lasting.declare("work", Table::default()).await.unwrap();

    let short = token("app", 6);
    let mut expiring = as_user(&server, "", &short).await.unwrap();
    let mut renewed = as_user(&server, "", &short).await.unwrap();
    renewed.consume("work").await.unwrap();
    renewed.call(update(token("app", 600))).await.unwrap();

    assert_eq!(close_code(&mut expiring).await, CONNECTION_FORCED);
    lasting.publish("", "work", "after the expiry").await.unwrap();
    let delivery = renewed.delivery().await.unwrap();
    renewed.put_ack(&delivery);
    renewed.synchronize().await.unwrap();

    assert_eq!(code(renewed.call(update(token("other", 600))).await), NOT_ALLOWED);
    assert_eq!(code(lasting.call(update("no token".to_owned())).await), NOT_ALLOWED);
}

#[tokio::test]
async fn max_connections_fails_the_login() {
    let server = super::start(&[]).await;
    server.manage(&["quotas", "set", "shop", "clients=shop", "maxConnections=1"]).await;
    let mut first = as_user(&server, "shop", "").await.unwrap();

    assert_eq!(code(as_user(&server, "shop", "").await), NOT_ALLOWED);
    as_user(&server, "other", "").await.unwrap();

    first.close().await.unwrap();
    wait_until("the closed connection to stop counting", WAIT_TIMEOUT, async || {
        as_user(&server, "shop", "").await.ok()
    })
    .await;
}

#[tokio::test]
async fn tls_and_client_certificates_are_required_as_on_the_other_ports() {
    let files = SecurityFiles::create(&["orders"]);
    let server = Server::start_with(with_amqp(files.options(&[]))).await;
    let secret = files.token("orders");
    let login = Login { user: "orders", secret: &secret, ..Login::default() };
    let with_tls = async |client: Option<&str>| {
        let connector = TlsConnector::from(Arc::new(tls_config(&files, client)));
        let stream = connector.connect("localhost".try_into().unwrap(), socket(&server).await).await.unwrap();
        Box::pin(Connection::open(stream, login, clock(), WAIT_TIMEOUT)).await
    };

    assert!(matches!(log_in(&server, login).await, Err(Error::Lost | Error::Unexpected(_))));
    assert_eq!(with_tls(None).await.err(), Some(Error::Lost));

    let mut amqp = with_tls(Some("orders")).await.unwrap();
    let large = "x".repeat(900_000);
    amqp.declare("orders", Table::default()).await.unwrap();
    amqp.publish("", "orders", &large).await.unwrap();
    assert!(drain(&mut amqp, "orders").await == [large]);
}

#[tokio::test]
async fn a_user_creates_no_queue_in_the_virtual_host_of_another_team() {
    let mut options = with_amqp(with_users());
    options.set(&["amqp.virtualHosts=shop,bank"]);
    let server = Server::start_with(options).await;
    user_with(&server, "clerk", &["shop.orders"], &["send"]).await;
    let enter = async |host| log_in(&server, Login { user: "clerk", secret: PASSWORD, host, ..Login::default() }).await;

    assert_eq!(code(enter("bank").await), NOT_ALLOWED);

    let mut amqp = enter("shop").await.unwrap();
    amqp.declare_exclusive("").await.unwrap();
    assert_eq!(code(amqp.declare("", Table::default()).await), ACCESS_REFUSED);
}

#[tokio::test]
async fn a_record_of_a_policy_opens_only_the_virtual_hosts_that_it_can_match() {
    let policy = r#"[{"ClientID": "clerk", "Channel": "shop\\..*|[a-z]+", "Queues": true, "Read": true}]"#;
    let server = Server::start_with(with_amqp(with_policy(policy, &["amqp.virtualHosts=shop,bank"]))).await;
    let secret = token("clerk", 600);
    let enter = async |host| log_in(&server, Login { user: "", secret: &secret, host, ..Login::default() }).await;

    assert_eq!(code(enter("bank").await), NOT_ALLOWED);
    enter("shop").await.unwrap();
}

#[tokio::test]
async fn a_server_named_queue_counts_against_the_quota_of_its_creators_team() {
    let (server, _owner) = start_with_users().await;
    for team in ["bank", "shop"] {
        let channels = format!("channels={team}.>");
        server.manage(&["quotas", "set", team, &channels, "maxChannels=3", "--token", ADMIN]).await;
    }

    let mut auditor = user_with(&server, "auditor", &[">"], &["read"]).await;
    assert!(auditor.declare_exclusive("").await.unwrap().starts_with("amq.gen-"));

    let rights = [grants(&["shop.requests"], &["read", "write"]), grants(&["bank.rates"], &["read"])].concat();
    let mut clerk = user_with_grants(&server, "clerk", rights).await;
    clerk.declare("shop.requests", Table::default()).await.unwrap();
    let generated = clerk.declare_exclusive("").await.unwrap();
    assert!(generated.starts_with("shop.amq.gen-"), "{generated}");

    let reply_to = field("amq.rabbitmq.reply-to");
    clerk.call(BasicConsume { queue: reply_to.clone(), no_ack: true, ..Default::default() }).await.unwrap();
    let properties = Properties { reply_to: Some(reply_to), ..Properties::default() };
    clerk.publish_with("", "shop.requests", &properties, "request").await.unwrap();

    let address = next(&mut auditor, "shop.requests").await.properties.reply_to.unwrap();
    let address = str::from_utf8(&address).unwrap();
    auditor.inspect(address).await.unwrap();
    auditor.publish("", address, "reply").await.unwrap();
    assert_eq!(clerk.delivery().await.unwrap().text(), "reply");

    assert_eq!(code(clerk.declare_exclusive("").await), PRECONDITION_FAILED);
}
