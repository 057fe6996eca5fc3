//! Guarantee: a security setting that would be ignored stops the start, and fails `config check`.

use std::path::Path;
use std::process::{Command, Output};

use kubemq_tests::api::Api;
use kubemq_tests::operator::printed;
use kubemq_tests::process::binary;
use kubemq_tests::{Options, Server};

const WITH_BINDINGS: &str = "connectors: {files: hooks.yaml, skipInvalid: true}";
const MISPLACED: &str = "bindings:\nauthentication: {enable: true, users: true}";

fn run(directory: &Path, line: &str, variables: &str) -> Output {
    let mut command = Command::new(binary());
    command.args(line.split(' ')).current_dir(directory).env_clear();
    command.envs(variables.split_whitespace().filter_map(|pair| pair.split_once('=')));

    // A broker that starts by mistake takes no fixed port, and stops at once.
    if line.starts_with("server") {
        command.args(["--grpc-port=0", "--rest-port=0", "--http-port=0", "--stop-on-stdin-close"]);
    }
    command.output().unwrap()
}

#[test]
fn a_misplaced_or_incomplete_protection_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    let assert_rejected = |variables: &str, expected: &str| {
        for line in ["config check", "server"] {
            let error = printed(&run(directory.path(), line, variables), 1);
            assert!(error.contains(expected) && !error.contains("hush"), "{line}: {expected}: {error}");
        }
    };
    write("hooks.yaml", MISPLACED);

    for (config, variables, expected) in [
        ("rest: {enable: true, authentication: {enable: true}}", "", "if you mean `authentication.enable`"),
        ("rest: {enable: true, api: {bindAddress: 127.0.0.1}}", "", "if you mean `api.bindAddress`"),
        ("kubemq: {authentication: {enable: true}}", "", "check the indentation"),
        ("authentication:\nenable: true", "", "check the indentation"),
        ("authentication:\n  enable:", "", "because it has no value"),
        ("authentication: {jwtConfig: {key: hush}}", "", "set `authentication.enable` to true"),
        ("authorization: {filePath: policy.json}", "", "set `authorization.enable` to true"),
        ("grpc: {bindAddress: '::'}\ncluster: {requireSecret: false}", "", "remove each `bindAddress`"),
        ("", "AUTHENTICATION_ENABLED=true", "did you mean `AUTHENTICATION_ENABLE`?"),
        ("", "SECURITY_CA_FILE=ca.pem", "did you mean `SECURITY_CA_FILENAME`?"),
        (WITH_BINDINGS, "", "`authentication` (line 2) has no effect in a bindings file"),
    ] {
        write("config.yaml", config);
        assert_rejected(variables, expected);
    }

    write("config.yaml", "");
    write("config.toml", "authentication.enable = true");
    assert_rejected("", "is not used as the configuration");
}

#[test]
fn a_protection_that_is_turned_off_is_no_error() {
    let directory = tempfile::tempdir().unwrap();
    let config = "authentication: {enable: false, jwtConfig: {key: hush}}\ncluster: {requireSecret: true}";
    std::fs::write(directory.path().join("config.yaml"), config).unwrap();

    printed(&run(directory.path(), "config check", "AUTHORIZATION_ENABLED=false CLUSTER_REQUIRE_SECRET=true"), 0);
}

#[test]
fn a_temporary_broker_on_the_network_does_not_ignore_a_protection() {
    let directory = tempfile::tempdir().unwrap();

    let output = run(directory.path(), "server --temporary --set=grpc.bindAddress=::", "AUTHENTICATION_ENABLE=true");

    assert!(printed(&output, 1).contains("is not read by a temporary broker"));
}

#[tokio::test]
async fn a_reloaded_bindings_file_with_a_protection_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("config.yaml");
    std::fs::write(&config, WITH_BINDINGS).unwrap();
    std::fs::write(directory.path().join("hooks.yaml"), "bindings:").unwrap();
    let arguments = vec![format!("--config={}", config.display())];
    let server = Server::start_with(Options { arguments, errors_expected: true, ..Options::default() }).await;

    std::fs::write(directory.path().join("hooks.yaml"), MISPLACED).unwrap();

    Api::of(&server).get_when("/overview", |overview| overview.to_string().contains("in a bindings file")).await;
}
