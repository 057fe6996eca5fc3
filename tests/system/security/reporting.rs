//! Guarantee: a protection that is not in force shows in every node's overview, and in `config check`.

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::{Options, Server};
use serde_json::{Value, json};

fn policy(client: &str) -> Value {
    json!([{"ClientID": client, "Channel": "orders", "Queues": true, "Write": true}])
}

/// Returns the options of a node with tokens and this policy file, and without TLS.
fn with_policy_file(files: &SecurityFiles, name: &str) -> Options {
    let settings = [
        "authentication.enable=true",
        "authentication.jwtConfig.signatureType=HS256",
        &format!("authentication.jwtConfig.filePath={}", files.path("token.key").display()),
        "authorization.enable=true",
        &format!("authorization.filePath={}", files.path(name).display()),
        "api.admins=root",
    ];

    Options { errors_expected: true, ..Options::of(&settings) }
}

fn http_source(listen: &str, auth: &str) -> Value {
    let mut properties = json!({"methods": "post", "path": format!("/{auth}"), "listen": listen, "auth": auth});
    if auth != "none" {
        properties["auth_keys"] = json!("a-key-of-more-than-thirty-two-characters");
    }

    json!({"kind": "http", "properties": properties})
}

fn summaries(overview: &Value, code: &str) -> String {
    let problems = overview["problems"].as_array().into_iter().flatten();
    problems.filter(|found| found["code"] == code).filter_map(|found| found["summary"].as_str()).collect()
}

async fn listed(api: &Api, code: &str) -> String {
    summaries(&api.get_when("/overview", |overview| !summaries(overview, code).is_empty()).await, code)
}

async fn wait_until_resolved(api: &Api, code: &str) {
    api.get_when("/overview", |overview| overview["missing"] == json!([]) && summaries(overview, code).is_empty())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_or_differing_policy_shows_on_another_node_until_it_is_corrected() {
    let files = SecurityFiles::create(&[]);
    let names = ["a.json", "b.json", "c.json"];
    for name in names {
        std::fs::write(files.path(name), policy("shop").to_string()).unwrap();
    }
    let cluster = Cluster::start_each(|node| with_policy_file(&files, names[node])).await;
    let admin = Api::of(&cluster.nodes[0]).with_header("Authorization", &files.token("root"));
    let shop = Api::of(&cluster.nodes[0]).with_header("Authorization", &files.token("shop"));

    std::fs::write(files.path("c.json"), "[{},]").unwrap();
    let summary = listed(&admin, "reload_failed").await;
    assert!(summary.contains("the policy is not JSON"), "{summary}");
    assert!(listed(&shop, "reload_failed").await.ends_with("see its log."));

    // The invalid file stays listed over later polls.
    std::fs::write(files.path("b.json"), policy("former").to_string()).unwrap();
    assert!(listed(&admin, "settings_differ").await.starts_with("The policy differs"));
    std::fs::write(files.path("b.json"), format!("{:#}", policy("shop"))).unwrap();
    wait_until_resolved(&admin, "settings_differ").await;
    listed(&admin, "reload_failed").await;

    std::fs::write(files.path("c.json"), policy("shop").to_string()).unwrap();
    wait_until_resolved(&admin, "reload_failed").await;
}

#[tokio::test]
async fn an_open_source_shows_until_it_is_closed() {
    let files = SecurityFiles::create(&[]);
    std::fs::write(files.path("policy.json"), policy("shop").to_string()).unwrap();
    let server = Server::start_with(with_policy_file(&files, "policy.json")).await;
    let admin = Api::of(&server).with_header("Authorization", &files.token("root"));
    let shop = Api::of(&server).with_header("Authorization", &files.token("shop"));
    let binding = |listen| json!({"spec": {"source": http_source(listen, "none"), "target": {"kind": "echo"}}});

    admin.ok("PUT", "/bindings/hook", &binding("0.0.0.0:0")).await;
    assert!(listed(&admin, "unauthenticated_source").await.starts_with("Binding hook "));
    assert_eq!(summaries(&shop.get("/overview").await, "unauthenticated_source"), "");

    admin.ok("PUT", "/bindings/hook", &binding("127.0.0.1:0")).await;
    wait_until_resolved(&admin, "unauthenticated_source").await;
}

#[tokio::test]
async fn config_check_gives_the_warnings_of_a_start() {
    let files = SecurityFiles::create(&[]);
    let mut rules = policy("shop");
    rules[0]["Raed"] = json!(true);
    std::fs::write(files.path("policy.json"), rules.to_string()).unwrap();
    let binding =
        |name, auth| json!({"name": name, "source": http_source("0.0.0.0:0", auth), "target": {"kind": "echo"}});
    let bindings = json!({"bindings": [binding("open", "none"), binding("guarded", "api-key")]});
    std::fs::write(files.path("bindings.yaml"), bindings.to_string()).unwrap();

    let mut options = with_policy_file(&files, "policy.json");
    options.arguments.push("--set=authentication.requireClientId=false".to_owned());
    options.arguments.push(format!("--bindings={}", files.path("bindings.yaml").display()));

    let mut arguments = vec!["config", "check"];
    arguments.extend(options.arguments.iter().map(String::as_str));
    let checked = printed(&kubemq(&arguments).await, 0);
    let server = Server::start_with(options).await;

    for warning in [
        "has an unknown field",
        "can act as any client",
        "tokens can be intercepted",
        "accepts messages from the network without authentication",
    ] {
        assert_eq!(checked.matches(warning).count(), 1, "{warning}: {checked}");
        server.wait_for_log(warning).await;
    }
}

#[tokio::test]
async fn a_mistyped_key_list_is_reported_and_the_old_key_stays() {
    let files = SecurityFiles::create(&[]);
    let token = files.token("root");
    let old = files.read("token.key");
    std::fs::write(files.path("token.key"), format!("\u{feff}{old}")).unwrap();
    std::fs::write(files.path("policy.json"), format!("// The shop's \"rights\n{} # end", policy("shop"))).unwrap();
    let server = Server::start_with(with_policy_file(&files, "policy.json")).await;
    let admin = Api::of(&server).with_header("Authorization", &token);

    std::fs::write(files.path("next"), format!(r#"["new", "{}",]"#, old.trim())).unwrap();
    std::fs::rename(files.path("next"), files.path("token.key")).unwrap();

    let summary = listed(&admin, "reload_failed").await;
    assert!(summary.contains("not a JSON list") && !summary.contains(old.trim()), "{summary}");
}

#[tokio::test]
async fn a_token_may_be_signed_with_or_without_the_byte_order_mark_of_its_key() {
    let files = SecurityFiles::create(&[]);
    let plain = files.read("token.key");
    let marked = format!("\u{feff}{plain}");
    std::fs::write(files.path("policy.json"), policy("shop").to_string()).unwrap();
    // Within a list, the mark is part of the secret.
    std::fs::write(files.path("token.key"), json!([marked]).to_string()).unwrap();
    let with_mark = files.token("root");
    std::fs::write(files.path("token.key"), &marked).unwrap();
    let without_mark = files.token("root");

    let server = Server::start_with(with_policy_file(&files, "policy.json")).await;
    for token in [with_mark, without_mark] {
        let admin = Api::of(&server).with_header("Authorization", &token);
        assert_eq!(admin.call("GET", "/overview", &Value::Null).await.status, 200);
    }
}
