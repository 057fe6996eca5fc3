//! Guarantee: `kubemq tls create` locks no client out, and the error for an unusable certificate names the cause.

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_tests::Server;
use kubemq_tests::process::binary;
use kubemq_tests::secured::SecurityFiles;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

/// What is wrong with a certificate.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Untrusted,
    MarkedAsCa,
    Version1,
}

impl Fault {
    fn explanation(self) -> &'static str {
        match self {
            Self::Untrusted => "self-signed or from a CA that is not trusted",
            Self::MarkedAsCa => "basicConstraints=CA:false",
            Self::Version1 => "X.509 version 1",
        }
    }
}

/// Writes a self-signed certificate to `NAME.pem`, and its key to `NAME.key`.
fn write_certificate(files: &SecurityFiles, name: &str, fault: Fault) {
    const VERSION_3: [u8; 5] = [0xa0, 3, 2, 1, 2];

    let key = KeyPair::generate().unwrap();
    let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    if fault == Fault::MarkedAsCa {
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }

    let mut der = parameters.self_signed(&key).unwrap().der().to_vec();
    if fault == Fault::Version1 {
        // This also breaks the signature, but the version is checked first.
        let start = der.windows(VERSION_3.len()).position(|bytes| bytes == VERSION_3).unwrap();
        der[start + VERSION_3.len() - 1] = 0;
    }

    let lines: Vec<String> = der.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
    let pem = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
    std::fs::write(files.path(&format!("{name}.pem")), pem).unwrap();
    std::fs::write(files.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
}

fn assert_fails_with(fault: Fault, files: &SecurityFiles, command: &str) {
    let output = Command::new(binary()).args(command.split(' ')).current_dir(files.path("")).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);

    assert!(!output.status.success(), "{command}");
    assert!(error.contains(fault.explanation()), "{command}: {error}");
    assert!(!error.contains("to start one"), "{command}: {error}");
}

#[tokio::test]
async fn commands_say_why_they_reject_the_certificate_of_the_server() {
    for (fault, ca) in [(Fault::MarkedAsCa, "server.pem"), (Fault::Untrusted, "ca.pem")] {
        let files = SecurityFiles::create(&[]);
        write_certificate(&files, "server", fault);
        let server = Server::start_with(files.options(&[])).await;

        assert_fails_with(fault, &files, &format!("ping --ca {ca} --address {}", server.grpc()));
        assert_fails_with(fault, &files, &format!("cluster status --ca {ca} --management {}", server.http()));
    }
}

#[tokio::test]
async fn the_server_logs_why_it_rejects_the_certificate_of_a_client() {
    for fault in [Fault::Untrusted, Fault::MarkedAsCa, Fault::Version1] {
        let files = SecurityFiles::create(&["orders"]);
        write_certificate(&files, "orders", fault);
        let server = Server::start_with(files.options(&[])).await;

        let url = format!("https://{}/health", server.http());
        let (status, _) = files.curl(&["--cert", "orders.pem", "--key", "orders.key", &url]).await;
        assert_eq!(status, 0);

        let explanation = fault.explanation();
        server.wait_for_log(explanation).await;
    }
}

#[tokio::test]
async fn a_version_1_certificate_is_rejected_when_it_is_loaded() {
    let files = SecurityFiles::create(&[]);
    let server = Server::start_with(files.options(&[])).await;
    write_certificate(&files, "server", Fault::Version1);

    assert_fails_with(Fault::Version1, &files, "config check server.yaml");

    let ping = format!("ping --ca ca.pem --cert server.pem --key server.key --address {}", server.grpc());
    assert_fails_with(Fault::Version1, &files, &ping);
}

#[tokio::test]
async fn adding_a_client_and_renewing_keep_the_hosts_of_the_server() {
    let files = SecurityFiles::create(&["orders"]);
    files.run(&["tls", "create", "--directory=.", "--host=broker.example", "--host=127.0.0.7", "--client=orders"]);
    let original = files.read("server.pem");

    files.run(&["tls", "create", "--directory=.", "--client=billing"]);
    assert_eq!(files.read("server.pem"), original);

    files.run(&["tls", "create", "--directory=."]);
    assert_ne!(files.read("server.pem"), original);

    let server = Server::start_with(files.options(&[])).await;
    let route = format!("::{}", server.http());
    for host in ["broker.example", "127.0.0.7"] {
        let url = format!("https://{host}/health");
        let arguments = ["--connect-to", &route, "--cert", "billing.pem", "--key", "billing.key", &url];
        assert_eq!(files.curl(&arguments).await.0, 200, "{host}");
    }
}
