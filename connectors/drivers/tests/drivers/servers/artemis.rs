//! ActiveMQ Artemis with AMQP 1.0.

use std::process::Command;

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, folder, free_port, grant_access, installed, java, run};

/// An Artemis broker that requires a password. `Artemis.java` lists its queues.
pub struct Artemis {
    /// The process. Its `port` has no TLS.
    pub process: Process,
    /// The port with TLS.
    pub tls_port: u16,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    _folder: TempDir,
}

impl Artemis {
    /// The password of `tester`.
    pub const PASSWORD: &str = "artemis-password";

    /// Starts a server.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let tls_port = free_port();
        let home = installed("artemis");
        let certificates = Certificates::new(folder.path());
        let data = folder.path().to_owned();
        run(Command::new("openssl")
            .args(["pkcs12", "-export", "-passout", "pass:secret", "-out", "own.p12", "-in"])
            .arg(&certificates.certificate)
            .arg("-inkey")
            .arg(&certificates.key)
            .current_dir(&data));
        grant_access(&data.join("own.p12"));
        let process = Process::start(folder.path(), port, move || {
            let mut command = java("256m");
            command.current_dir(&data);
            command.arg(format!("-Dlog4j2.configurationFile={}", home.join("log4j2.properties").display()));
            command.arg("-cp").arg(format!("{0}/classes:{0}/lib/*", home.display()));
            command.args(["Artemis", "tester", Self::PASSWORD]);
            let tls = "sslEnabled=true;keyStorePath=own.p12;keyStoreType=PKCS12;keyStorePassword=secret";
            command.arg(format!("tcp://127.0.0.1:{port}?protocols=AMQP"));
            command.arg(format!("tcp://127.0.0.1:{tls_port}?protocols=AMQP;{tls}"));
            command
        })
        .await;
        Self { process, tls_port, certificates, _folder: folder }
    }
}
