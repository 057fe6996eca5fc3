//! Apache Cassandra.

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, folder, free_port, installed, java};

/// A single node. It requires a login, which may be signed as for Amazon Keyspaces, and offers TLS on the same port.
pub struct Cassandra {
    /// The server process.
    pub process: Process,
    /// The CA of its certificate.
    pub ca: String,
    _folder: TempDir,
}

impl Cassandra {
    /// Starts a server.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let home = installed("cassandra");
        let data = folder.path().to_owned();
        let certificates = Certificates::new(folder.path());
        let pem = [&certificates.key, &certificates.certificate]
            .map(|path| std::fs::read_to_string(path).expect("it exists"));
        std::fs::write(data.join("node.pem"), pem.concat()).expect("the folder is writable");
        let path = data.display();
        let gossip = free_port();
        let settings = format!(
            "{}storage_port: {gossip}\nnative_transport_port: {port}\n\
             seed_provider: [{{class_name: org.apache.cassandra.locator.SimpleSeedProvider, \
             parameters: [{{seeds: '127.0.0.1:{gossip}'}}]}}]\n\
             authenticator: servers.SignedLogins\n\
             client_encryption_options: {{enabled: true, optional: true, keystore: {path}/node.pem, \
             ssl_context_factory: {{class_name: org.apache.cassandra.security.PEMBasedSslContextFactory}}}}\n",
            include_str!("cassandra.yaml")
        );
        std::fs::write(data.join("cassandra.yaml"), settings).expect("the folder is writable");
        let process = Process::start(folder.path(), port, move || {
            let mut command = java("384m");
            command.arg(format!("@{}/options", home.display())).arg("-Dcassandra.auth_bcrypt_gensalt_log2_rounds=4");
            command.arg(format!("-Dcassandra.config=file://{}/cassandra.yaml", data.display()));
            command.arg(format!("-Dcassandra.storagedir={}", data.display()));
            command.arg("org.apache.cassandra.service.CassandraDaemon").current_dir(&data);
            command
        })
        .await;
        Self { process, ca: certificates.ca, _folder: folder }
    }
}
