//! ActiveMQ Classic with STOMP.

use std::process::Command;

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, folder, free_port, grant_access, installed, java, run};

/// An ActiveMQ broker that requires a password.
pub struct ActiveMq {
    /// The process. Its `port` is STOMP without TLS.
    pub process: Process,
    /// The port for STOMP with TLS, which requires a client certificate from the server's CA.
    pub tls_port: u16,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    _folder: TempDir,
}

impl ActiveMq {
    /// The password of `tester`.
    pub const PASSWORD: &str = "activemq-password";

    /// Starts a server.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let tls_port = free_port();
        let home = installed("activemq");
        let certificates = Certificates::new(folder.path());
        let data = folder.path().to_owned();
        let key_store = data.join("own.p12");
        let trust_store = data.join("trusted.p12");
        run(Command::new("openssl")
            .args(["pkcs12", "-export", "-passout", "pass:secret", "-in"])
            .arg(&certificates.certificate)
            .arg("-inkey")
            .arg(&certificates.key)
            .arg("-out")
            .arg(&key_store));
        run(Command::new("keytool")
            .args(["-importcert", "-noprompt", "-alias", "ca", "-storetype", "PKCS12", "-storepass", "secret", "-file"])
            .arg(&certificates.ca_file)
            .arg("-keystore")
            .arg(&trust_store));
        grant_access(&key_store);
        grant_access(&trust_store);
        let process = Process::start(folder.path(), port, move || {
            let mut command = java("192m");
            command.current_dir(&data);
            command.arg(format!("-Dlog4j2.configurationFile={}", home.join("log4j2.properties").display()));
            for (name, file) in [("keyStore", "own.p12"), ("trustStore", "trusted.p12")] {
                command.arg(format!("-Djavax.net.ssl.{name}={file}"));
                command.arg(format!("-Djavax.net.ssl.{name}Password=secret"));
            }
            command.arg("-cp").arg(format!("{0}/classes:{0}/lib/*", home.display())).arg("Broker");
            let connectors = format!("stomp://127.0.0.1:{port},stomp+ssl://127.0.0.1:{tls_port}?needClientAuth=true");
            command.arg(format!("broker:({connectors})?useJmx=false&dataDirectory={}/data", data.display()));
            command.args(["tester", Self::PASSWORD]);
            command
        })
        .await;
        Self { process, tls_port, certificates, _folder: folder }
    }
}
