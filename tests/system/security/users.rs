//! Guarantee: users log in with their passwords on every node and port, and no password is stored, logged or returned.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::with_token;
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, message, shell, test_on_file_systems, wait_until};
use serde_json::{Value, json};
use tonic::{Code, Status};

pub(crate) const ADMIN: &str = "admin:the-admins-password";
pub(crate) const PASSWORD: &str = "a:password,with=signs";
const ORDERS: &str = "orders:a:password,with=signs";

pub(crate) fn with_users() -> Options {
    Options::of(&[
        "authentication.enable=true",
        "authentication.users=true",
        "AUTHENTICATION_ADMIN_PASSWORD=the-admins-password",
        "api.admins=group:ops",
        "metrics.open=true",
    ])
}

pub(crate) fn api_as(server: &Server, token: &str) -> Api {
    Api::of(server).with_header("Authorization", token)
}

/// Stores the user `orders`, who may use the queues and topics below `shop`.
pub(crate) async fn put_orders(server: &Server, password: &str) -> Value {
    let grants =
        ["queues", "events_store"].map(|kind| json!({"kind": kind, "pattern": "shop.>", "rights": ["read", "write"]}));

    api_as(server, ADMIN).ok("PUT", "/users/orders", &json!({"spec": {"grants": grants}, "password": password})).await
}

/// Returns whether a message is accepted, or why the login failed.
async fn send(server: &Server, token: &str, queue: &str) -> Result<bool, Status> {
    let mut sent = message(queue, "x");
    sent.client_id = token.split(':').next().unwrap().into();

    match Client::connect(&server.grpc()).await.api.send_queue_message(with_token(token, sent)).await {
        Ok(result) => Ok(!result.into_inner().is_error),
        Err(status) if status.code() == Code::PermissionDenied => Ok(false),
        Err(status) => Err(status),
    }
}

async fn assert_rejected(server: &Server, token: &str) {
    let status = send(server, token, "shop.a").await.unwrap_err();

    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
    assert!(status.message().ends_with("wrong user name or password"), "{status}");
}

async fn run_as_admin(server: &Server, command: &str) -> std::process::Output {
    shell::run(server, &command.split(' ').chain(["--token", ADMIN]).collect::<Vec<_>>(), "").await
}

#[tokio::test]
async fn users_are_managed_with_the_command_line() {
    let server = Server::start_with(with_users()).await;
    let run = async |command: &str, code: i32| printed(&run_as_admin(&server, command).await, code);

    let created = shell::lines(&run_as_admin(&server, "users create orders --group shop").await).remove(0);
    let token = format!("orders:{}", created["password"].as_str().unwrap());
    assert!(run("users create orders", 1).await.contains("already exists"));
    assert!(!send(&server, &token, "shop.a").await.unwrap(), "a user has no rights by default");

    run("users grant orders queues shop.> read", 0).await;
    run("users grant orders queues shop.> write", 0).await;
    assert!(send(&server, &token, "shop.a").await.unwrap());
    assert!(run("users revoke orders queues shop.> send", 1).await.contains("revoke write"));
    assert!(run("users revoke orders queues shop.a", 1).await.contains("queues shop.> read write"));
    run("users revoke orders queues shop.> write", 0).await;
    assert!(!send(&server, &token, "shop.a").await.unwrap());

    let as_user = api_as(&server, &token);
    run("users join orders ops", 0).await;
    assert_eq!(as_user.get("/users").await["items"][0]["spec"]["groups"], json!(["shop", "ops"]));
    run("users leave orders ops", 0).await;
    assert_eq!(as_user.problem("GET", "/users", &Value::Null).await.0, 403);

    assert!(!run(&format!("users password orders --password {PASSWORD}"), 0).await.contains(PASSWORD));
    assert_rejected(&server, &token).await;
    printed(&shell::run(&server, &["queues", "receive", "shop.a", "--token", ORDERS], "").await, 0);

    assert!(run("users create operator --group ops", 0).await.contains("operator is an admin"));

    run("users delete orders", 0).await;
    assert_rejected(&server, ORDERS).await;
}

#[tokio::test]
async fn a_group_gives_its_grants_to_its_users() {
    let server = Server::start_with(with_users()).await;
    let run = async |command: &str, code: i32| printed(&run_as_admin(&server, command).await, code);
    let may_send = async |queue: &str| send(&server, ORDERS, queue).await.unwrap();
    run(&format!("users create orders --group shop --password {PASSWORD}"), 0).await;

    run("users grant group:shop queues shop.> send", 0).await;
    run("users grant group:billing queues billing.> send", 0).await;
    assert!(may_send("shop.a").await && !may_send("billing.a").await);
    assert!(run("users revoke orders queues shop.>", 1).await.contains("no such grant of its own"));

    run("users join orders billing", 0).await;
    run("users leave orders shop", 0).await;
    assert!(!may_send("shop.a").await && may_send("billing.a").await);

    run("users revoke group:billing queues billing.>", 0).await;
    assert!(!may_send("billing.a").await);
    let groups = run("users groups", 0).await;
    assert!(groups.contains("shop.>") && !groups.contains("billing"), "{groups}");

    let admin = api_as(&server, ADMIN);
    assert_eq!(admin.get("/audit?search=user-group.delete").await["items"][0]["target"], "user-groups/billing");
    assert_eq!(admin.get("/users?search=BILL").await["items"][0]["name"], "orders");
    assert_eq!(admin.get("/user-groups?search=billing").await["items"], json!([]));
    assert_eq!(admin.problem("PUT", "/user-groups/group:a", &json!({"spec": {}})).await, (422, "name".to_owned()));
}

#[tokio::test]
async fn a_user_has_at_most_two_passwords_and_a_plain_change_ends_both() {
    let server = Server::start_with(with_users()).await;
    let run = async |command: &str, code: i32| printed(&run_as_admin(&server, command).await, code);
    let second = "orders:second-password";
    put_orders(&server, PASSWORD).await;
    assert!(run("users retire-password orders", 1).await.contains("only one password"));

    run("users rotate-password orders --password second-password", 0).await;
    assert!(run("users rotate-password orders", 1).await.contains("retire the previous one"));
    run("users grant orders queues other read", 0).await;
    for token in [ORDERS, second] {
        assert!(send(&server, token, "shop.a").await.unwrap());
    }
    server.wait_for_log("still uses the previous password").await;

    // Going back makes the second password the previous one.
    run(&format!("users rotate-password orders --password {PASSWORD}"), 0).await;
    run("users retire-password orders", 0).await;
    assert!(send(&server, ORDERS, "shop.a").await.unwrap());
    assert_rejected(&server, second).await;

    run("users rotate-password orders --password second-password", 0).await;
    run("users password orders", 0).await;
    for token in [ORDERS, second] {
        assert_rejected(&server, token).await;
    }
    assert!(!api_as(&server, ADMIN).get("/audit").await.to_string().contains("storedKey"));
}

#[tokio::test]
async fn the_last_admin_cannot_remove_itself() {
    let mut server = Server::start_with(with_users()).await;
    let in_group = |group: &str| json!({"spec": {"groups": [group]}, "password": PASSWORD});
    api_as(&server, ADMIN).ok("PUT", "/users/orders", &in_group("ops")).await;
    server.stop().await;
    server.options().environment.remove("AUTHENTICATION_ADMIN_PASSWORD").unwrap();
    server.restart().await;

    let admin = api_as(&server, ORDERS);
    assert_eq!(admin.problem("DELETE", "/users/orders", &Value::Null).await.0, 409);
    assert_eq!(admin.problem("PUT", "/users/orders", &in_group("shop")).await.0, 409);

    let without_password = json!({"items": [{"type": "user", "name": "successor", "spec": {"groups": ["ops"]}}]});
    admin.ok("POST", "/definitions/apply", &without_password).await;
    assert_eq!(admin.get("/users/successor").await["needsPassword"], true);
    assert_eq!(admin.problem("DELETE", "/users/orders", &Value::Null).await.0, 409);

    admin.ok("PUT", "/users/successor", &in_group("ops")).await;
    admin.ok("DELETE", "/users/orders", &Value::Null).await;
}

#[tokio::test]
async fn a_node_without_a_leader_decides_nothing_from_its_copy_of_the_users() {
    let mut options = Options { errors_expected: true, ..with_users() };
    options.set(&["metrics.open=false"]);
    let mut cluster = Cluster::start_with(&options).await;
    put_orders(&cluster.nodes[0], PASSWORD).await;
    assert!(send(&cluster.nodes[0], ORDERS, "shop.a").await.unwrap());
    let scrape = async |server: &Server| {
        let response = Rest::new(server.http()).call("GET", "/metrics", &[("Authorization", ORDERS)], "").await;
        assert_eq!(response.status, 200);
        response.text
    };
    assert!(scrape(&cluster.nodes[0]).await.contains("shop.a"));

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let alone = &cluster.nodes[0];
    let status_of = async |token: &str| api_as(alone, token).call("GET", "/session", &Value::Null).await.status;
    wait_until("a rejected login", WAIT_TIMEOUT, async || (status_of(ORDERS).await == 503).then_some(())).await;

    assert_eq!(status_of("orders:a-newer-password").await, 503);
    assert_eq!(status_of(ADMIN).await, 200);
    let metrics = scrape(alone).await;
    assert!(metrics.contains("kubemq_ready") && !metrics.contains("shop.a"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_deleted_admin_cannot_act_through_a_node_with_a_full_disk() {
    let disk = SmallDisk::new(48 << 20).unwrap();
    let cluster = Cluster::start_each(|node: usize| {
        let mut options = Options { errors_expected: true, ..with_users() };
        options.data = (node == 2).then(|| disk.path().join("data"));
        options.set(&["store.segmentSize=2MiB"]);
        options
    })
    .await;
    let [healthy, _, full] = &cluster.nodes[..] else { unreachable!() };
    let admin = api_as(healthy, ADMIN);
    admin.ok("PUT", "/users/orders", &json!({"spec": {"groups": ["ops"]}, "password": PASSWORD})).await;
    api_as(full, ORDERS).get_when("/session", |session| session["admin"] == true).await;

    disk.leave_free(0).unwrap();
    wait_until("the full node to go out of service", WAIT_TIMEOUT, async || {
        admin.call("POST", "/channels/queues/filler/messages", &json!({"body": "x".repeat(500_000)})).await;
        full.log().contains("this node is out of service").then_some(())
    })
    .await;
    admin.ok("DELETE", "/users/orders", &Value::Null).await;

    let headers = [("Authorization", ORDERS), ("Content-Type", "application/json")];
    for (method, path) in [("GET", "/api/v1/channels"), ("POST", "/cluster/snapshot")] {
        assert_eq!(Rest::new(full.http()).call(method, path, &headers, "{}").await.status, 503, "{path}");
    }
}

#[tokio::test]
async fn parallel_grants_all_succeed() {
    let server = Server::start_with(with_users()).await;
    printed(&run_as_admin(&server, "users create orders").await, 0);

    let commands: Vec<String> = (0..8).map(|number| format!("users grant orders queues q{number} read")).collect();
    for output in join_all(commands.iter().map(|command| run_as_admin(&server, command))).await {
        printed(&output, 0);
    }

    let user = api_as(&server, ADMIN).get("/users/orders").await;
    assert_eq!(user["spec"]["grants"].as_array().unwrap().len(), commands.len());
}

#[tokio::test]
async fn a_node_without_users_is_reported_and_logins_that_are_taken_for_a_jwt_get_advice() {
    let cluster = Cluster::start_each(|node: usize| {
        Options::of(&[
            "authentication.enable=true",
            "AUTHENTICATION_JWT_CONFIG_KEY=a-token-key-of-at-least-thirty-two-bytes",
            "authentication.jwtConfig.signatureType=HS256",
            "api.admins=group:ops",
            "metrics.open=true",
            if node == 0 { "authentication.users=false" } else { "authentication.users=true" },
        ])
    })
    .await;
    cluster.nodes[0].wait_for_log("authentication.users differs between the nodes").await;

    let rows = [(ORDERS, "needs `authentication.users`"), ("only-the-password", "has the form NAME:PASSWORD")];
    for (node, (token, advice)) in cluster.nodes.iter().zip(rows) {
        let status = send(node, token, "shop.a").await.unwrap_err();
        assert!(status.message().contains(advice), "{status}");
    }
}

#[tokio::test]
async fn http_ports_take_basic_but_never_ask_for_it() {
    let server = Server::start_with(with_users()).await;
    put_orders(&server, PASSWORD).await;
    let basic = |token: &str| format!("Basic {}", STANDARD.encode(token));
    let body = json!({"ClientID": "orders", "Channel": "shop.a", "Body": "eA=="}).to_string();
    let rows = [
        (basic(ORDERS), 200),
        (format!("Bearer {ORDERS}"), 200),
        (basic("orders:another-password"), 401),
        (basic(&format!("unknown:{PASSWORD}")), 401),
        ("Bearer without-a-colon".to_owned(), 401),
        (String::new(), 401),
    ];

    join_all(rows.iter().map(async |(value, status)| {
        let headers = [("Authorization", value.as_str()), ("Content-Type", "application/json")];
        let sent = Rest::new(server.rest()).call("POST", "/queue/send", &headers, &body).await;
        let listed = api_as(&server, value).call("GET", "/channels", &Value::Null).await;

        for response in [sent, listed] {
            assert_eq!(response.status, *status, "{value}: {response:?}");
            assert!(response.headers.get("www-authenticate").is_none_or(|scheme| scheme == "Bearer"));
        }
    }))
    .await;

    let session = Api::of(&server).get("/session").await;
    assert_eq!(session["authenticated"], false);
    assert_eq!(session["login"], json!({"token": false, "password": true, "oidc": null}));
}

#[tokio::test]
async fn invalid_users_are_rejected_and_a_repeated_password_changes_nothing() {
    let server = Server::start_with(with_users()).await;
    let admin = api_as(&server, ADMIN);
    let with_spec = |spec: Value| json!({"spec": spec, "password": PASSWORD});
    let grant = json!({"kind": "queues", "pattern": "shop*", "rights": ["read"]});
    let rows = [
        ("admin", with_spec(json!({})), 409, ""),
        ("a:b", with_spec(json!({})), 422, "name"),
        ("a", json!({"spec": {}}), 422, "/password"),
        ("a", json!({"spec": {}, "password": "7654321"}), 422, "/password"),
        ("a", json!({"spec": {}, "password": 7_654_321}), 422, "/password"),
        ("a", with_spec(json!({"groups": ["group:ops"]})), 422, "/spec/groups/0"),
        ("a", with_spec(json!({"grants": [grant]})), 422, "/spec/grants/0"),
        ("a", with_spec(json!({"grants": vec![grant; 101]})), 422, "/spec/grants"),
    ];
    for (name, body, status, field) in rows {
        let path = format!("/users/{name}");
        assert_eq!(admin.problem("PUT", &path, &body).await, (status, field.to_owned()), "{body}");
        assert!(!admin.call("PUT", &path, &body).await.text.contains("7654321"));
    }

    assert_eq!(put_orders(&server, PASSWORD).await, put_orders(&server, PASSWORD).await);
}

#[tokio::test]
async fn a_restore_brings_users_back_although_no_password_is_kept() {
    let server = Server::start_with(with_users()).await;
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup").display().to_string();
    let data = directory.path().join("data");

    let mut visible = put_orders(&server, PASSWORD).await.to_string();
    assert_rejected(&server, &format!("{ORDERS}-mistyped")).await;
    for path in ["/users", "/audit", "/config"] {
        visible += &api_as(&server, ADMIN).get(path).await.to_string();
    }
    visible += &server.log();
    assert!(visible.contains("user.create") && !visible.contains("storedKey"), "{visible}");

    printed(&run_as_admin(&server, &format!("backup save {backup}")).await, 0);
    visible += &String::from_utf8_lossy(&std::fs::read(&backup).unwrap());
    assert!(visible.contains("storedKey"), "the backup is searchable");
    assert!(!visible.contains(PASSWORD) && !visible.contains("the-admins-password"));

    // The restored node is on hold.
    let advice = printed(&kubemq(&["backup", "restore", &backup, "--data", data.to_str().unwrap()]).await, 0);
    assert!(advice.contains("passwords and grants of the backup"), "{advice}");
    let restored = Server::start_with(Options { data: Some(data), ..with_users() }).await;
    assert!(send(&restored, ORDERS, "shop.a").await.unwrap());
    put_orders(&restored, "another-password").await;
    assert_rejected(&restored, ORDERS).await;
}

#[tokio::test]
async fn a_restarted_node_accepts_the_admin_at_once_and_never_an_outdated_password() {
    let mut cluster = Cluster::start_with(&Options { errors_expected: true, ..with_users() }).await;
    put_orders(&cluster.nodes[0], PASSWORD).await;
    api_as(&cluster.nodes[2], ORDERS).get_when("/session", |session| session["name"] == "orders").await;
    cluster.nodes[2].stop().await;
    put_orders(&cluster.nodes[0], "another-password").await;
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();

    let [first, _, outdated] = &mut cluster.nodes[..] else { unreachable!() };
    outdated.launch();
    let is_listening = async || kubemq_tests::http::http_get(&outdated.http(), "/health").ok();
    wait_until("the management port", WAIT_TIMEOUT, is_listening).await;
    assert_eq!(api_as(outdated, ADMIN).get("/session").await["admin"], true);

    let status_of = async |token: &str| {
        let api = api_as(outdated, token);
        let decided = async || Some(api.call("GET", "/session", &Value::Null).await.status).filter(|it| *it != 503);
        wait_until("a decision about the login", WAIT_TIMEOUT, decided).await
    };
    first.launch();
    assert_eq!(tokio::join!(status_of(ORDERS), status_of("orders:another-password")), (401, 200));
}

test_on_file_systems!(users_are_changed_on_a_full_disk [tmpfs: Tmpfs]);

async fn users_are_changed_on_a_full_disk(disk: SmallDisk) {
    let mut options = Options { data: Some(disk.path().join("data")), errors_expected: true, ..with_users() };
    options.set(&["store.segmentSize=1MiB"]);
    let server = Server::start_with(options).await;

    disk.leave_free(2 << 20).unwrap();
    let is_full = async || (!send(&server, ADMIN, "filler").await.unwrap_or(false)).then_some(());
    wait_until("a rejected send", WAIT_TIMEOUT, is_full).await;

    put_orders(&server, PASSWORD).await;
    assert_eq!(api_as(&server, ORDERS).get("/session").await["name"], "orders");
    api_as(&server, ADMIN).ok("DELETE", "/users/orders", &Value::Null).await;
    assert_rejected(&server, ORDERS).await;
}
