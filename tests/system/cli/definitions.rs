//! Guarantee: a definitions file is applied as a whole or not at all, only what differs is written, and neither pruning
//! nor another team's file takes away more than it may.

use std::process::Output;

use kubemq_tests::manual::examples;
use kubemq_tests::operator::printed;
use kubemq_tests::{Server, shell};
use serde_json::{Value, json};

use crate::security::users::{PASSWORD, api_as, with_users};

pub(super) const ADMIN: &str = "admin:the-admins-password";
const NO_BODY: &Value = &Value::Null;

/// Returns the example file of the manual.
pub(super) fn example() -> &'static str {
    examples(include_str!("../../../deploy/manual/definitions.md"), "yaml")[0]
}

/// Runs a command whose output is for people.
pub(super) async fn run_as(server: &Server, token: &str, line: &str, input: &str) -> Output {
    let mut command = shell::program();
    command.args(line.split(' ')).args(["--address", &server.grpc(), "--token", token]);
    command.env("ORDERS_PASSWORD", PASSWORD);

    shell::finish(command.spawn().unwrap(), input).await
}

/// Runs `kubemq definitions` as the admin, asserts its exit code, and returns all that it printed.
pub(super) async fn definitions(server: &Server, arguments: &str, file: &str, code: i32) -> String {
    printed(&run_as(server, ADMIN, &format!("definitions {arguments}"), file).await, code)
}

#[track_caller]
pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[tokio::test]
async fn an_export_makes_another_broker_equal_and_a_second_apply_writes_nothing() {
    let (server, other) = tokio::join!(Server::start_with(with_users()), Server::start_with(with_users()));
    let api = api_as(&server, ADMIN);
    assert_has(&definitions(&server, "diff -", example(), 1).await, &["+ user orders", "6 to create"]);
    definitions(&server, "apply -", example(), 0).await;

    // The API takes numbers and flags where a file has text, and text that YAML would read as something else.
    let filters = json!({"eu": {"tags.a": {"exists": true}}});
    api.ok("PUT", "/rules/events_store/log", &json!({"spec": {"maxMessages": 5, "filters": filters}})).await;
    let tags = json!({"a": "", "b": "0x10", "c": "~", "d": "1.10", "e": " 5", "f": "a\u{2028}b\n"});
    let message = json!({"body": "größer ${HOME}\r\n\u{fffd}\u{1b} \n", "tags": tags});
    api.ok("PUT", "/schedules/odd", &json!({"spec": {"cron": "0 0 1 1 *", "channel": "a", "message": message}})).await;
    let source = json!({"kind": "kubemq.queue", "properties": {"channel": "in", "auth_token": "secret:token"}});
    let target = json!({"kind": "kubemq.queue", "properties": {"channel": "out"}});
    api.ok("PUT", "/bindings/waiting", &json!({"spec": {"source": source, "target": target, "concurrency": 2}})).await;
    api.ok("POST", "/bindings/shop.intake/pause", NO_BODY).await;

    let exported = definitions(&server, "export", "", 0).await;
    assert!(!exported.contains("password") && exported.contains("secret:token"), "{exported}");
    assert_has(&definitions(&other, "apply -", &exported, 0).await, &["9 created", "orders: it cannot log in"]);
    assert_eq!(definitions(&other, "export", "", 0).await, exported);
    assert_eq!(api_as(&other, ADMIN).get("/schedules/odd").await["spec"], api.get("/schedules/odd").await["spec"]);

    assert_eq!(api_as(&other, &format!("orders:{PASSWORD}")).call("GET", "/session", NO_BODY).await.status, 401);
    assert!(!definitions(&other, "apply -", example(), 0).await.contains("retire"), "it had no password");

    let records = api.get("/audit").await["items"].clone();
    assert_has(&records.to_string(), &["rule.create", "binding.create", "quota.create", "user.create"]);
    definitions(&server, "diff -", &exported, 0).await;
    assert_has(&definitions(&server, "apply - --prune", &exported, 0).await, &["9 unchanged"]);
    assert_has(&definitions(&server, "apply -", example(), 0).await, &["6 unchanged"]);
    assert_eq!(api.get("/audit").await["items"], records);
    assert_eq!(api.get("/bindings/shop.intake").await["status"]["state"], "paused");

    let edited = example().replace("Count: 5", "Count: 6").replace("env:ORDERS_PASSWORD", "the-second-password");
    let shown = definitions(&server, "diff -", &edited, 1).await;
    assert_has(&shown, &["~ maxReceiveCount: 5 -> 6", "~ password: (old) -> (new)", "- schedule odd"]);
    assert_has(&definitions(&server, "apply -", &edited, 0).await, &["2 changed, 0 deleted", "retire-password orders"]);
    for password in [PASSWORD, "the-second-password"] {
        assert_eq!(api_as(&server, &format!("orders:{password}")).get("/session").await["name"], "orders");
    }
    let third = edited.replace("second", "third");
    assert_has(
        &definitions(&server, "apply -", &third, 1).await,
        &["line 23: user orders: the user has two passwords"],
    );
}

#[tokio::test]
async fn a_file_is_checked_as_a_whole_before_anything_changes() {
    let mut options = with_users();
    options.environment.insert("QUEUE_MAX_DELAY_SECONDS".into(), "60".into());
    let server = Server::start_with(options).await;
    let binding = |name: &str, from: &str, to: &str| {
        let queue = |channel: &str| json!({"kind": "kubemq.queue", "properties": {"channel": channel}});
        format!("- {}\n", json!({"name": name, "source": queue(from), "target": queue(to)}))
    };
    let schedule =
        "schedules:\n- {name: s, cron: 0 0 1 1 *, channel: a,\n  message: {body: x, policy: {delaySeconds: 61}}}\n";
    let quotas: String = (0..101).map(|number| format!("- {{name: q{number}, channels: [a]}}\n")).collect();

    let rows = [
        ("rule: []\n".to_owned(), "line 2: `rule` is not a key of a definitions file, did you mean `rules`?"),
        ("rules:\n- kind: queues\n  pattern: a\n  maxAge: 5\n".to_owned(), "line 5: rule a, `maxAge`: 5 needs a unit"),
        ("users:\n- name: a\n  password: env:UNSET\n".to_owned(), "line 4: user a, `password`: refers to the"),
        ("users:\n- name: a\n- name: a\n".to_owned(), "line 4: user a: is defined twice"),
        ("users:\n- name: a\n  grants:\n  - {kind: queues, pattern: a, rights: [r]}\n".to_owned(), "line 5: user a"),
        (schedule.to_owned(), "line 4: schedule s, `message.policy.delaySeconds`"),
        (
            format!("bindings:\n{}{}", binding("x", "a", "b"), binding("y", "b", "a")),
            "line 4: binding y: messages would",
        ),
        (format!("quotas:\n{quotas}"), "there would be 101 quotas"),
    ];
    for (rest, error) in &rows {
        let file = format!("groups: [{{name: valid}}]\n{rest}");
        assert_has(&definitions(&server, "apply -", &file, 1).await, &[error]);
    }
    definitions(&server, "diff -", &rows[0].0, 2).await;
    assert_eq!(api_as(&server, ADMIN).get("/definitions").await["items"], json!([]));

    // Each is valid only together with another change of the same file.
    let rule = "rules: [{kind: queues, pattern: a, maxDelay: 2m}]\n";
    definitions(&server, "apply -", &format!("{schedule}{rule}bindings:\n{}", binding("x", "a", "b")), 0).await;
    definitions(&server, "apply - --prune --yes", &format!("bindings:\n{}", binding("y", "b", "a")), 0).await;
}

#[tokio::test]
async fn pruning_keeps_messages_and_the_callers_access_and_acts_on_what_it_showed() {
    let mut options = with_users();
    options.environment.insert("KUBEMQ_CHANNELS".into(), "[{kind: queues, pattern: fixed, maxAge: 1h}]".into());
    let server = Server::start_with(options).await;
    let api = api_as(&server, ADMIN);
    let operator = "groups: [{name: ops}]\nusers: [{name: ci, groups: [ops], password: env:ORDERS_PASSWORD}]";
    definitions(&server, "apply -", example(), 0).await;
    definitions(&server, "apply -", operator, 0).await;
    api.ok("POST", "/channels/queues/shop.orders/messages", &json!({"body": "kept"})).await;

    let file = "rules: [{kind: queues, pattern: a, maxAge: 1h}]";
    assert_has(&definitions(&server, "apply - --prune --yes", "# nothing\nrules: []", 1).await, &["no definitions"]);
    assert_has(&definitions(&server, "apply - --prune", file, 1).await, &["- quota shop", "canceled"]);
    assert_has(&definitions(&server, "apply -", &file.replace(": a,", ": fixed,"), 1).await, &["node's configuration"]);

    let mut request = json!({"prune": true, "items": [{"type": "group", "name": "a", "spec": {}}]});
    request["plan"] = api.ok("POST", "/definitions/apply?dryRun", &request).await["plan"].clone();
    api.ok("PUT", "/quotas/shop", &json!({"spec": {"channels": ["shop.>"]}})).await;
    assert_eq!(api.problem("POST", "/definitions/apply", &request).await.0, 412);

    let token = format!("ci:{PASSWORD}");
    let demoted = run_as(&server, &token, "definitions apply -", "users: [{name: ci}]").await;
    assert_has(&printed(&demoted, 1), &["own admin rights"]);
    let pruned = run_as(&server, &token, "definitions apply - --prune --yes", file).await;
    assert_has(&printed(&pruned, 0), &["6 deleted", "kept: the user ci", "kept: the group ops"]);

    assert_eq!(api_as(&server, &token).get("/rules").await["total"], 2);
    assert_eq!(api.get("/channels/queues/shop.orders").await["ready"], 1);
}

#[tokio::test]
async fn pruning_through_the_admin_socket_keeps_the_last_admin() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("socket").display().to_string();
    let mut options = with_users();
    options.environment.remove("AUTHENTICATION_ADMIN_PASSWORD");
    options.environment.insert("KUBEMQ_API_SOCKET".into(), socket.clone());
    let server = Server::start_with(options).await;
    let prune = format!("apply - --prune --yes --management unix:{socket}");
    let admin = |name: &str| format!("users: [{{name: {name}, groups: [ops], password: env:ORDERS_PASSWORD}}]");

    definitions(&server, &prune, &admin("first"), 0).await;
    assert_has(&definitions(&server, &prune, "users: [{name: a}]", 0).await, &["kept: the user first"]);
    assert_has(&definitions(&server, &prune, "users: [{name: first}]", 1).await, &["would leave no admin"]);
    let cannot_log_in = "users: [{name: next, groups: [ops]}]";
    assert_has(&definitions(&server, &prune, cannot_log_in, 0).await, &["kept: the user first"]);
    assert_has(&definitions(&server, &prune, &admin("next"), 0).await, &["- user first"]);
}

#[tokio::test]
async fn an_outdated_file_brings_back_no_password() {
    let server = Server::start_with(with_users()).await;
    let users = async |line: &str| printed(&run_as(&server, ADMIN, &format!("users {line}"), "").await, 0);
    let file = |password: &str| format!("users: [{{name: u, password: the-{password}-password}}]");
    let assert_outdated = async |password: &str| {
        assert_has(&definitions(&server, "apply -", &file(password), 1).await, &["was replaced by a newer one"]);
    };
    assert_has(&definitions(&server, "apply - --dry-run", "users: [{name: u}]", 0).await, &["it cannot log in"]);
    definitions(&server, "apply -", &file("leaked"), 0).await;

    users("password u --password the-second-password").await;
    assert_outdated("leaked").await;
    users("rotate-password u --password the-third-password").await;
    assert_outdated("second").await;
    users("retire-password u --yes").await;
    assert_outdated("second").await;
    assert_outdated("leaked").await;

    assert_has(&definitions(&server, "apply -", &file("third"), 0).await, &["1 unchanged"]);
    assert_eq!(api_as(&server, "u:the-leaked-password").call("GET", "/session", NO_BODY).await.status, 401);
}

#[tokio::test]
async fn a_teams_file_changes_only_what_belongs_to_its_prefix() {
    let server = Server::start_with(with_users()).await;
    let shopping = "prefix: shopping.
rules:
- kind: queues
  pattern: shopping.>
  maxAge: 1h
users:
- name: orders
  grants:
  - kind: queues
    pattern: shopping.carts
    rights:
    - send
";
    definitions(&server, "apply - --prefix shop", example(), 0).await;
    definitions(&server, "apply - --prune --yes", shopping, 0).await;
    definitions(&server, "diff - --prefix shop.", example(), 0).await;
    assert_eq!(definitions(&server, "export --prefix shopping", "", 0).await, shopping);

    let rows = [
        ("rules: [{kind: queues, pattern: shopping, maxAge: 1h}]", "does not start with the prefix"),
        ("schedules: [{name: shop.nightly, cron: 0 0 1 1 *, channel: shopping.a, message: {body: x}}]", "exists"),
        ("quotas: [{name: both, channels: [shop.>, shopping.>]}]", "also uses shop.>"),
        ("groups: [{name: shopping, grants: [{kind: queues, pattern: '>', rights: [read]}]}]", "must start with"),
        ("users: [{name: a, groups: [ops]}]", "a team's group"),
        ("users: [{name: orders, password: the-second-password}]", "has rights beyond"),
        ("prefix: shop.", "--prefix shopping."),
    ];
    for (file, error) in rows {
        assert_has(&definitions(&server, "apply - --prefix shopping.", file, 1).await, &[error]);
    }
    assert_has(&definitions(&server, "apply - --prune --yes --prefix=", shopping, 1).await, &["prefix"]);

    definitions(&server, "apply - --prune --yes --prefix shop.", "groups: [{name: shop}]", 0).await;
    definitions(&server, "diff -", shopping, 0).await;
    let user = api_as(&server, ADMIN).get("/users/orders").await;
    let grant = json!({"kind": "queues", "pattern": "shopping.carts", "rights": ["send"]});
    assert_eq!(user["spec"], json!({"groups": [], "grants": [grant]}));
}
