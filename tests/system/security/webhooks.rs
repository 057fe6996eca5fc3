//! Guarantee: an `http` source bypasses the authentication of its broker only if the operator has asked for that.

use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::{Options, Server};
use serde_json::{Value, json};

const PASSWORD: &str = "correct-horse-battery";
const MISSING_AUTH: &str = "`auth` is missing";

fn secured() -> Options {
    let settings = [
        "authentication.enable=true",
        "authentication.users=true",
        "grpc.bindAddress=127.0.0.1",
        &format!("AUTHENTICATION_ADMIN_PASSWORD={PASSWORD}"),
    ];
    Options { errors_expected: true, ..Options::of(&settings) }
}

fn webhook() -> Value {
    let source = json!({"kind": "http", "properties": {"methods": "post", "path": "/", "listen": ":0"}});
    json!({"source": source, "target": {"kind": "echo"}})
}

#[tokio::test]
async fn a_source_without_auth_in_a_file_stops_a_secured_broker() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bindings.yaml");
    let mut binding = webhook();
    binding["name"] = json!("hook");
    std::fs::write(&file, json!({"bindings": [binding]}).to_string()).unwrap();
    let mut options = secured();
    options.arguments.push(format!("--bindings={}", file.display()));

    let mut check = vec!["config", "check"];
    check.extend(options.arguments.iter().map(String::as_str));
    assert!(printed(&kubemq(&check).await, 1).contains(MISSING_AUTH));

    let failure = Server::expect_startup_failure(options).await;
    assert!(failure.output.contains(MISSING_AUTH), "{failure:?}");
}

#[tokio::test]
async fn a_stored_source_without_auth_stops_when_the_broker_is_secured() {
    let mut server = Server::start().await;
    let mut definition = json!({"spec": webhook()});
    Api::of(&server).ok("PUT", "/bindings/hook", &definition).await;

    server.kill();
    server.options().arguments = secured().arguments;
    server.options().environment = secured().environment;
    server.options().errors_expected = true;
    server.restart().await;
    let admin = Api::of(&server).with_header("Authorization", &format!("admin:{PASSWORD}"));
    admin.get_when("/bindings/hook", |binding| binding.to_string().contains(MISSING_AUTH)).await;

    let rejected = admin.call("PUT", "/bindings/hook", &definition).await;
    assert!(rejected.text.contains(MISSING_AUTH), "{rejected:?}");
    assert_ne!(rejected.status, 200);

    definition["spec"]["source"]["properties"]["auth"] = json!("none");
    admin.ok("PUT", "/bindings/hook", &definition).await;
    admin.get_when("/bindings/hook", |binding| binding["status"]["state"] == "running").await;
}
