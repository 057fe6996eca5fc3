//! An OpenID Connect provider, together with the other security settings.

use kubemq_tests::api::Api;
use kubemq_tests::process::free_port;
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, message, wait_until};
use serde_json::{Value, json};
use tonic::Code;

use super::access::{identity_provider, public_keys, session, session_with, signed_in, token};
use super::web_server::WebServer;

fn with_provider(provider: &WebServer, settings: &[&str]) -> Options {
    let config = format!("AUTHENTICATION_CONFIG={}", json!({"issuer": provider.url, "clientID": "broker"}));
    Options::of(&[&["authentication.enable=true", "authentication.type=oidc", &config], settings].concat())
}

fn private_provider(files: &SecurityFiles, bearer_token: Option<&'static str>) -> WebServer {
    let provider = WebServer::with_tls(files, bearer_token);
    provider.set(json!({"jwks_uri": provider.url, "keys": public_keys()}));
    provider
}

fn claims(provider: &WebServer, audience: &str) -> Value {
    json!({"iss": provider.url, "aud": audience, "sub": "orders"})
}

/// Restarts a server, and waits until it runs but fails its readiness probe for this reason.
async fn restart_until_unready(server: &mut Server, reason: &str) {
    server.kill();
    server.options().errors_expected = true;
    server.launch();

    let probe = async || {
        let response = kubemq_tests::http::http_get(&server.http(), "/ready").ok();
        response.filter(|(_, body)| body.contains(r#""is_healthy":true"#))
    };
    let (status, body) = wait_until("the node to run", WAIT_TIMEOUT, probe).await;
    assert_eq!(status, 500);
    assert!(body.contains(reason), "{body}");
    assert_eq!(server.ready(), None);

    let sent = Client::connect(&server.grpc()).await.api.send_queue_message(message("orders", "x")).await;
    assert_eq!(sent.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn a_policy_needs_the_claim_that_names_the_client_unless_that_is_waived() {
    let provider = identity_provider();
    let rules = json!([{"ClientID": "billing", "Channel": "billing", "Queues": true, "Write": true}]);
    let policy = format!("AUTHORIZATION_POLICY_DATA={rules}");

    let unnamed = with_provider(&provider, &["authorization.enable=true", &policy]);
    let output = Server::expect_startup_failure(unnamed).await.output;
    assert!(output.contains("`authentication.identityClaim`: is required"), "{output}");

    let orders = token(claims(&provider, "broker"));
    let as_billing = json!({"ClientID": "billing", "Channel": "billing", "Body": "eA=="}).to_string();
    for (setting, is_denied) in
        [("authentication.identityClaim=sub", true), ("authentication.requireClientId=false", false)]
    {
        let server =
            Server::start_with(with_provider(&provider, &["authorization.enable=true", &policy, setting])).await;
        let headers = [("Authorization", orders.as_str()), ("Content-Type", "application/json")];
        let response = Rest::new(server.rest()).call("POST", "/queue/send", &headers, &as_billing).await;
        assert_eq!(response.data()["IsError"] == true, is_denied, "{setting}: {}", response.text);
    }
}

#[tokio::test]
async fn the_url_of_the_keys_leaves_audience_and_issuer_checked() {
    let provider = WebServer::start(Value::Null);
    let keys = identity_provider();
    let url = format!("authentication.jwtConfig.jwksUrl={}", keys.url);
    let server = Server::start_with(with_provider(&provider, &[&url])).await;

    assert_eq!(session(&server, claims(&provider, "broker")).await["authenticated"], true);
    assert_eq!(session(&server, claims(&provider, "wiki")).await["authenticated"], false);
    assert_eq!(session(&server, claims(&keys, "broker")).await["authenticated"], false);
}

#[tokio::test]
async fn a_node_is_ready_only_with_the_keys_of_its_private_provider() {
    let files = SecurityFiles::create(&[]);
    let provider = private_provider(&files, Some("current"));
    std::fs::write(files.path("bearer"), "\u{feff}current\r\n").unwrap();
    let ca = format!("authentication.provider.caFile={}", files.path("ca.pem").display());
    let bearer = format!("authentication.provider.tokenFile={}", files.path("bearer").display());
    let mut server = Server::start_with(with_provider(&provider, &[&ca, &bearer])).await;

    let other_ca = SecurityFiles::create(&[]).read("ca.pem");
    for (file, wrong) in [("bearer", "expired"), ("ca.pem", other_ca.as_str())] {
        let right = files.read(file);
        std::fs::write(files.path(file), wrong).unwrap();
        restart_until_unready(&mut server, "the token keys").await;

        std::fs::write(files.path(file), right).unwrap();
        server.wait_ready().await;
        assert_eq!(Rest::new(server.http()).get("/ready").await.status, 200);
        assert_eq!(session(&server, claims(&provider, "broker")).await["authenticated"], true);
    }
}

#[tokio::test]
async fn a_node_without_its_policy_is_not_ready() {
    let (_reserved, closed_port) = free_port();
    let url = format!("authorization.url=http://127.0.0.1:{closed_port}");
    let mut server = Server::start().await;
    *server.options() = Options::of(&["authorization.enable=true", &url]);

    restart_until_unready(&mut server, "the policy").await;

    let is_listed = |overview: &Value| overview["problems"].to_string().contains("could not load the policy");
    Api::of(&server).get_when("/overview", is_listed).await;
}

#[tokio::test]
async fn signing_in_does_not_replace_a_required_certificate() {
    let files = SecurityFiles::create(&["laptop"]);
    let provider = private_provider(&files, None);
    let issuer = format!("api.oidc.issuer={}", provider.url);
    let ca = format!("api.oidc.caFile={}", files.path("ca.pem").display());
    let server = Server::start_with(files.options(&[&issuer, &ca, "api.oidc.clientId=dashboard"])).await;
    let header = format!("Authorization: Bearer {}", token(claims(&provider, "dashboard")));
    let url = format!("https://{}/api/v1/overview", server.http());

    let with_certificate = ["--cert", "laptop.pem", "--key", "laptop.key", "--header", &header, &url];
    wait_until("the sign-in", WAIT_TIMEOUT, async || (files.curl(&with_certificate).await.0 == 200).then_some(()))
        .await;

    let (status, body) = files.curl(&["--header", &header, &url]).await;
    assert_eq!(status, 401);
    assert!(body.contains("a client certificate is required"), "{body}");
}

#[tokio::test]
async fn local_tokens_are_accepted_beside_those_of_the_provider() {
    let files = SecurityFiles::create(&[]);
    let provider = identity_provider();
    let in_file = format!("authentication.localTokens.filePath={}", files.path("token.key").display());
    let inline = format!("AUTHENTICATION_LOCAL_TOKENS_KEY={}", files.read("token.key"));

    let config = json!({"authentication": {
        "enable": true,
        "groupsClaim": "roles",
        "jwtConfig": {"jwksUrl": provider.url, "audience": "broker"},
        "localTokens": {"filePath": files.path("token.key")},
    }});
    std::fs::write(files.path("sso.yaml"), config.to_string()).unwrap();
    let local = files.run(&["token", "create", "tool", "--group", "ops", "--config", "sso.yaml"]);
    let foreign = SecurityFiles::create(&[]).token("tool");

    for secret in [in_file, inline] {
        let settings = ["authentication.identityClaim=sub", "api.admins=group:ops", &secret];
        let server = Server::start_with(with_provider(&provider, &settings)).await;

        let tool = session_with(&server, &local).await;
        assert_eq!(tool["name"], "tool");
        assert_eq!(tool["admin"], true);
        assert_eq!(session(&server, claims(&provider, "broker")).await["name"], "orders");
        assert_eq!(session_with(&server, &foreign).await["authenticated"], false);
    }
}

#[tokio::test]
async fn a_missing_claim_is_named_when_clients_and_dashboard_share_a_provider() {
    let provider = identity_provider();
    let issuer = format!("api.oidc.issuer={}", provider.url);
    let settings =
        ["authentication.identityClaim=azp", &issuer, "api.oidc.clientId=dashboard", "api.oidc.nameClaim=email"];
    let server = Server::start_with(with_provider(&provider, &settings)).await;
    signed_in(&server, json!({"iss": provider.url, "aud": "dashboard", "email": "ann"})).await;

    for (audience, claim) in [("broker", "azp"), ("dashboard", "email")] {
        let api = Api::of(&server).with_header("Authorization", &token(claims(&provider, audience)));
        let error = api.call("GET", "/session", &Value::Null).await.text.replace("\\\"", "");

        assert!(error.contains(&format!("it needs the claim {claim}")), "{error}");
        assert!(error.contains("it has the claims [aud, exp, iss, sub]"), "{error}");
    }
}
