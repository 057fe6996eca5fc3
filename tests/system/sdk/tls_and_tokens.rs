//! Runs real, unmodified SDKs against a server with TLS, tokens and client certificates. Each SDK is installed as for
//! `scenarios.rs`, and has a small program that reads its credentials from the environment.

use std::process::{Command, Output};

use kubemq_tests::Server;
use kubemq_tests::sdk::{directory, install, skips_without};
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::runtime;

/// Timeout for one run of a program. Only a hung run reaches it.
const RUN_TIMEOUT_SECONDS: &str = "180";

/// An SDK, and the program that uses it.
struct Sdk {
    name: &'static str,
    needs: &'static [&'static str],
    runner: &'static str,
    /// The shell command that runs the program. `$0` is the runner's install directory.
    program: &'static str,
    /// Whether the SDK supports client certificates.
    has_certificates: bool,
}

const SDKS: [Sdk; 3] = [
    Sdk { name: "go1", needs: &["go"], runner: "go1", program: "go run ./secured \"$@\"", has_certificates: false },
    Sdk {
        name: "py",
        needs: &["python3"],
        runner: "python",
        program: "\"$0/bin/python\" -B secured.py \"$@\"",
        has_certificates: true,
    },
    Sdk {
        name: "java1",
        needs: &["javac", "mvn"],
        runner: "java1",
        program: "java -cp \"$0/classes:$0/dependency/*\" Secured \"$@\" 2>/dev/null",
        has_certificates: false,
    },
];

/// Makes an SDK send and receive a message as `client`, with the given credentials in its environment.
async fn run_sdk(
    sdk: &Sdk,
    server: &Server,
    files: &SecurityFiles,
    client: &str,
    credentials: &[(&str, String)],
) -> Output {
    let mut command = Command::new("timeout");
    command
        .args([RUN_TIMEOUT_SECONDS, "bash", "-c", sdk.program])
        .arg(kubemq_tests::sdk::work_directory().join(sdk.runner));
    command.args([&server.grpc(), client, &format!("{}-{client}", sdk.name)]).current_dir(directory().join(sdk.runner));
    let ca = files.path("ca.pem");
    command
        .env("KUBEMQ_CA", &ca)
        .env("KubeMQCertificateFile", &ca)
        .envs(credentials.iter().map(|(name, text)| (name, text)));
    runtime().tasks.spawn_blocking("sdk", move || command.output().unwrap()).await.unwrap()
}

fn received(output: &Output) -> bool {
    output.status.success() && String::from_utf8_lossy(&output.stdout).contains("one espresso")
}

#[tokio::test]
#[ignore = "needs the toolchains of the SDKs: run `tests/run sdk`"]
async fn sdks_authenticate_with_tokens_and_certificates() {
    let with_tokens = SecurityFiles::create(&[]);
    let with_certificates = SecurityFiles::create(&["orders"]);
    let servers = [
        Server::start_with(with_tokens.options(&[])).await,
        Server::start_with(with_certificates.options(&["authentication.enable=false"])).await,
    ];
    for sdk in &SDKS {
        if let Some(program) = sdk.needs.iter().find(|program| skips_without(program)) {
            eprintln!("{}: left out: {program} is not installed", sdk.name);
            continue;
        }
        install(sdk.runner);
        let token = |client| {
            let token = with_tokens.token(client);
            [("KUBEMQ_TOKEN", token.clone()), ("KubeMQRegistrationKey", token)]
        };
        let tls = async |client, credentials: &[_]| run_sdk(sdk, &servers[0], &with_tokens, client, credentials).await;
        let output = tls("orders", &token("orders")).await;
        assert!(received(&output), "{} with a token: {output:?}", sdk.name);
        let output = tls("orders", &token("billing")).await;
        assert!(received(&output), "{} with a client id that its token does not name: {output:?}", sdk.name);
        let output = tls("orders", &[]).await;
        assert!(!received(&output), "{} without a token: {output:?}", sdk.name);

        let file = |name: &str| with_certificates.path(name).display().to_string();
        let pair = [("KUBEMQ_CERT", file("orders.pem")), ("KUBEMQ_KEY", file("orders.key"))];
        let mtls =
            async |client, credentials: &[_]| run_sdk(sdk, &servers[1], &with_certificates, client, credentials).await;
        if sdk.has_certificates {
            let output = mtls("orders", &pair).await;
            assert!(received(&output), "{} with a certificate: {output:?}", sdk.name);
            let output = mtls("billing", &pair).await;
            assert!(received(&output), "{} with a client id that its certificate does not name: {output:?}", sdk.name);
        }
        let output = mtls("orders", &[]).await;
        assert!(!received(&output), "{} without a certificate: {output:?}", sdk.name);
        eprintln!("{}: passed", sdk.name);
    }
}
