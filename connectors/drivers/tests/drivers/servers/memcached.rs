//! Memcached.

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, debian, folder, free_port};

/// A Memcached server.
pub struct Memcached {
    /// The server process.
    pub process: Process,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    _folder: TempDir,
}

impl Memcached {
    /// Starts a server.
    pub async fn start() -> Self {
        Self::with(false).await
    }

    /// Starts a server with TLS, which requires a client certificate from the server's CA.
    pub async fn encrypted() -> Self {
        Self::with(true).await
    }

    async fn with(is_encrypted: bool) -> Self {
        let folder = folder();
        let port = free_port();
        let certificates = Certificates::new(folder.path());
        let pairs = [
            ("ssl_chain_cert", &certificates.certificate),
            ("ssl_key", &certificates.key),
            ("ssl_ca_cert", &certificates.ca_file),
        ];
        let mut tls = pairs.map(|(name, path)| format!("{name}={}", path.display())).join(",");
        tls.push_str(",ssl_verify_mode=2");
        let process = Process::start(folder.path(), port, move || {
            let mut command = debian("memcached", "usr/bin/memcached");
            if is_encrypted {
                command.args(["-Z", "-o", &tls]);
            }
            command.args(["-l", "127.0.0.1", "-U", "0", "-m", "64", "-I", "8m", "-p", &port.to_string()]);
            command
        })
        .await;
        Self { process, certificates, _folder: folder }
    }
}
