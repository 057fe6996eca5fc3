//! Redis.

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, debian, folder, free_port, grant_access};

/// A Redis server that requires a password.
pub struct Redis {
    /// The server process. Its `port` has no TLS.
    pub process: Process,
    /// The TLS port.
    pub tls_port: u16,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    _folder: TempDir,
}

impl Redis {
    /// The password.
    pub const PASSWORD: &str = "redis-password";

    /// Starts a server.
    pub async fn start() -> Self {
        Self::with("", &[]).await
    }

    /// Starts a server with a configuration file and further arguments.
    pub async fn with(configuration: &str, arguments: &'static [&str]) -> Self {
        let folder = folder();
        let port = free_port();
        let tls_port = free_port();
        let certificates = Certificates::new(folder.path());
        let data = folder.path().to_owned();
        let ca = certificates.ca_file.clone();
        let certificate = certificates.certificate.clone();
        let key = certificates.key.clone();
        let file = folder.path().join("redis.conf");
        std::fs::write(&file, configuration).expect("the folder is writable");
        grant_access(&file);
        let process = Process::start(folder.path(), port, move || {
            let mut command = debian("redis", "usr/bin/redis-server");
            command.arg(&file).args(arguments).args(["--masterauth", Self::PASSWORD]);
            command.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--requirepass", Self::PASSWORD]);
            command.arg("--dir").arg(&data).arg("--port").arg(port.to_string());
            command.arg("--tls-port").arg(tls_port.to_string()).args(["--tls-auth-clients", "no"]);
            command.arg("--tls-cert-file").arg(&certificate).arg("--tls-key-file").arg(&key);
            command.arg("--tls-ca-cert-file").arg(&ca);
            command
        })
        .await;
        Self { process, tls_port, certificates, _folder: folder }
    }

    /// Runs a command, whose words are separated by spaces, and returns the reply.
    pub fn command(&self, command: &str) -> String {
        let mut client = debian("redis", "usr/bin/redis-cli");
        client.args(["-p", &self.process.port.to_string(), "--no-auth-warning", "-a", Self::PASSWORD]);
        let output = client.args(command.split(' ')).output().expect("redis-cli starts");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Waits until the reply to a command contains some text.
    pub async fn wait_for(&self, command: &str, text: &str) {
        for _ in 0..1200 {
            if self.command(command).contains(text) {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        panic!("`{command}` does not show `{text}`: {}", self.command(command));
    }

    /// Returns the connection string for the given port.
    pub fn url(port: u16) -> String {
        format!("redis://:{}@127.0.0.1:{port}", Self::PASSWORD)
    }
}
