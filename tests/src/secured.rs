//! Certificates and tokens for a secured server and its clients, created with `kubemq tls create` and
//! `kubemq token create`.

use std::path::PathBuf;
use std::process::{Command, Output};

use tempfile::TempDir;
use tonic::Request;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::process::binary;
use crate::wait::runtime;
use crate::{Client, Options, Server};

/// A server's certificates, keys and security settings, in a temporary directory.
pub struct SecurityFiles(TempDir);

impl SecurityFiles {
    /// Creates the files, with a certificate for each of `clients`. If there are any clients, the server requires
    /// client certificates.
    ///
    /// # Panics
    ///
    /// Panics if the command fails.
    #[must_use]
    pub fn create(clients: &[&str]) -> Self {
        let files = Self(tempfile::tempdir().expect("a temporary directory"));
        let mut arguments = vec!["tls", "create", "--directory", "."];
        arguments.extend(clients.iter().flat_map(|client| ["--client", client]));
        files.run(&arguments);
        files
    }

    /// Runs the binary in this directory and returns its output.
    ///
    /// # Panics
    ///
    /// Panics when it fails.
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = Command::new(binary()).args(arguments).current_dir(&self.0).output().expect("to run the program");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).expect("text").trim().to_owned()
    }

    /// Returns the path of the file `name`.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns the contents of the file `name`.
    ///
    /// # Panics
    ///
    /// Panics when there is none.
    #[must_use]
    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect("a text file")
    }

    /// Returns a token for `client`.
    #[must_use]
    pub fn token(&self, client: &str) -> String {
        self.run(&["token", "create", client, "--config", "server.yaml"])
    }

    /// Returns the options for a server secured with these files, with additional `key=value` settings.
    #[must_use]
    pub fn options(&self, settings: &[&str]) -> Options {
        let arguments = vec!["--config".to_owned(), self.path("server.yaml").display().to_string()];
        let mut options = Options { arguments, ..Options::default() };
        options.set(settings);
        options
    }

    /// Connects to a server over TLS, with the certificate of `client` if given.
    ///
    /// # Errors
    ///
    /// Fails if the connection or the TLS handshake fails.
    ///
    /// # Panics
    ///
    /// Panics when there is no such certificate.
    pub async fn connect(&self, server: &Server, client: Option<&str>) -> Result<Client, tonic::transport::Error> {
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(self.read("ca.pem")));
        if let Some(client) = client {
            let [certificate, key] = ["pem", "key"].map(|kind| self.read(&format!("{client}.{kind}")));
            tls = tls.identity(Identity::from_pem(certificate, key));
        }
        let endpoint = Endpoint::from_shared(format!("https://{}", server.grpc())).expect("an address");
        let channel: Channel = endpoint.tls_config(tls)?.connect().await?;
        Ok(Client::from_channel(channel))
    }

    /// Runs `curl` with this CA certificate and returns the status and the body. The status is 0 if there is no
    /// response.
    ///
    /// # Panics
    ///
    /// Panics when `curl` cannot be run.
    pub async fn curl(&self, arguments: &[&str]) -> (u16, String) {
        let mut command = Command::new("curl");
        command.args(["--silent", "--max-time", "20", "--noproxy", "*", "--write-out", "\n%{http_code}"]);
        command.arg("--cacert").arg(self.path("ca.pem")).args(arguments).current_dir(&self.0);
        let running = runtime().tasks.spawn_blocking("curl", move || command.output().expect("to run curl"));
        let Output { stdout, .. } = running.await.expect("curl to finish");
        let text = String::from_utf8_lossy(&stdout).into_owned();
        let (body, status) = text.rsplit_once('\n').expect("a line with the status");
        (status.parse().expect("a status"), body.to_owned())
    }
}

/// Returns a request that carries `token`.
///
/// # Panics
///
/// Panics if the token is not a valid header value.
pub fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", token.parse().expect("a token that is a valid header value"));
    request
}
