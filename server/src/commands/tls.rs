//! `kubemq tls`: creates a private CA and certificates, so that TLS can be tried without an external CA.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use kubemq_cli::output::{self, CommandOutcome, Failure};
use kubemq_listener::tls::certificate_hosts;
use kubemq_runtime::{Clock, Random};
use kubemq_schema::file;
use kubemq_security::{CertificateAndKey, CertificateAuthority};
use rustix::fs::Mode;
use rustix::process::umask;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// The length of the token-signing secret, in bytes.
const SECRET_BYTES: usize = 32;

/// Create certificates for trying out TLS
#[derive(Debug, clap::Args)]
pub struct TlsArguments {
    #[command(subcommand)]
    command: TlsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum TlsCommand {
    Create(CreateCertificates),
}

/// Create a CA, a server certificate, and a configuration that uses them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq tls create
  kubemq server --config tls/server.yaml
  kubemq tls create --client orders --client billing
  kubemq tls create --host broker.example --host 10.0.0.7

Writes these files: ca.pem (clients use it to verify the server), ca.key,
server.pem, server.key, token.key (`kubemq token create` signs with it), and
server.yaml, a configuration that uses them. An existing CA, token.key and
server.yaml are kept. The server's certificate is renewed, for the same hosts
unless you give --host, and a running server reloads it.

With --client and without --host, an existing server certificate is kept. Each
client certificate proves one identity. If server.yaml is created in the
same run, it requires client certificates.

Exit codes: 0 success, 1 the files could not be created, 2 usage error.")]
struct CreateCertificates {
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = "tls", value_parser = kubemq_cli::flags::path())]
    directory: PathBuf,
    /// Host name or IP address of the server, in addition to this machine's own
    #[arg(long, value_name = "HOST")]
    host: Vec<String>,
    /// Create a client certificate with this name
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
}

impl TlsArguments {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let TlsCommand::Create(create) = self.command;
        output::finish(create.run())
    }
}

impl CreateCertificates {
    fn run(self) -> Result<CommandOutcome, Failure> {
        for name in &self.client {
            let is_safe_file_name =
                name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.@".contains(letter));
            if !is_safe_file_name || name.starts_with('.') || ["", "ca", "server", "token"].contains(&name.as_str()) {
                return Err(Failure::Usage(format!(
                    "{name:?} cannot be used as the file name of a client certificate"
                )));
            }
        }
        std::fs::create_dir_all(&self.directory).map_err(|error| failed(&self.directory, &error))?;
        let directory = self.directory.canonicalize().map_err(|error| failed(&self.directory, &error))?;
        // Create all files as private. Public ones get wider permissions after they are written.
        umask(Mode::RWXG | Mode::RWXO);

        let is_set_up = ["ca.key", "server.pem", "server.key"].iter().all(|name| directory.join(name).exists());
        let only_adds_clients = is_set_up && self.host.is_empty() && !self.client.is_empty();

        let ca = load_or_create_ca(&directory)?;
        let or_fail = |issued: Result<CertificateAndKey, _>| issued.map_err(|error| failed(&directory, &error));
        if !only_adds_clients {
            write_pair(&directory, "server", &or_fail(ca.sign_server(&self.hosts(&directory)?))?)?;
        }
        for name in &self.client {
            write_pair(&directory, name, &or_fail(ca.sign_client(name))?)?;
        }
        let secret = directory.join("token.key");
        if !secret.exists() {
            let mut bytes = [0; SECRET_BYTES];
            Random::from_system().fill(&mut bytes);
            write(&secret, &hex::encode(bytes), true)?;
        }
        let configuration = directory.join("server.yaml");
        if !configuration.exists() {
            write(&configuration, &server_config(&directory, !self.client.is_empty()), false)?;
        }
        let dir = self.directory.display();
        output::line(format_args!("Start server: kubemq server --config {dir}/server.yaml"))?;
        output::line(format_args!("Create token: kubemq token create NAME --config {dir}/server.yaml"))?;
        output::line(format_args!("Clients:      verify the server with {dir}/ca.pem"))?;
        for name in &self.client {
            output::line(format_args!("Certificate:  --cert {dir}/{name}.pem --key {dir}/{name}.key"))?;
        }
        Ok(CommandOutcome::Done)
    }

    /// Returns this machine's names, plus those from the command line or else those of the existing certificate.
    fn hosts(&self, directory: &Path) -> Result<Vec<String>, Failure> {
        let existing = directory.join("server.pem");
        let others = if self.host.is_empty() && existing.exists() {
            let unreadable = |error: String| {
                Failure::Failed(format!(
                    "cannot read the names in {}: {error}; pass them with --host",
                    existing.display()
                ))
            };
            let pem = file::read_value(&existing).map_err(|error| unreadable(error.to_string()))?;
            let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
            certificate_hosts(&certificate.map_err(|error| unreadable(error.to_string()))?)
        } else {
            self.host.clone()
        };

        let mut hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
        for host in crate::host::name().iter().chain(&others) {
            if !host.is_empty() && !hosts.contains(host) {
                hosts.push(host.clone());
            }
        }
        Ok(hosts)
    }
}

fn failed(path: &Path, error: &dyn std::error::Error) -> Failure {
    Failure::Failed(format!("{}: {}", path.display(), kubemq_runtime::chain(error)))
}

/// Loads the CA from the directory, or creates one.
fn load_or_create_ca(directory: &Path) -> Result<CertificateAuthority, Failure> {
    let (certificate, key) = (directory.join("ca.pem"), directory.join("ca.key"));
    let now = Clock::real().wall();
    if key.exists() {
        let text = file::read_value(&key).map_err(|error| Failure::Failed(format!("{}: {error}", key.display())))?;
        return CertificateAuthority::with_key(&text, now).map_err(|error| failed(&key, &error));
    }
    if certificate.exists() {
        let text = format!("{} belongs to a CA whose key is missing", certificate.display());
        return Err(Failure::Failed(text));
    }
    let ca = CertificateAuthority::create(now).map_err(|error| failed(directory, &error))?;
    let root = ca.root_certificate().map_err(|error| failed(directory, &error))?;
    write(&certificate, &root.certificate, false)?;
    write(&key, &root.key, true)?;
    Ok(ca)
}

fn write_pair(directory: &Path, name: &str, issued: &CertificateAndKey) -> Result<(), Failure> {
    write(&directory.join(format!("{name}.pem")), &issued.certificate, false)?;
    write(&directory.join(format!("{name}.key")), &issued.key, true)
}

/// Replaces a file atomically, because a server may be reading it.
fn write(path: &Path, text: &str, is_secret: bool) -> Result<(), Failure> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let new = PathBuf::from(new);
    let writing = || {
        // A leftover temporary file may be readable by others.
        if new.exists() {
            std::fs::remove_file(&new)?;
        }
        std::fs::write(&new, text)?;
        std::fs::set_permissions(&new, Permissions::from_mode(if is_secret { 0o600 } else { 0o644 }))?;
        std::fs::rename(&new, path)
    };
    writing().map_err(|error: std::io::Error| failed(path, &error))
}

/// Returns a server configuration that uses the files in the directory.
fn server_config(directory: &Path, require_client_certificates: bool) -> String {
    let file = |name: &str| quoted(&directory.join(name));
    let (comment_prefix, ca) = (if require_client_certificates { "" } else { "# " }, file("ca.pem"));
    format!(
        "# Generated by `kubemq tls create`: TLS on every port, and tokens from `kubemq token create`.\n\
         security:\n  \
         cert.filename: {}\n  \
         key.filename: {}\n  \
         # With this key, clients need certificates; create them with `kubemq tls create --client NAME`.\n  \
         {comment_prefix}ca.filename: {ca}\n\
         authentication:\n  \
         enable: true\n  \
         jwtConfig:\n    \
         filePath: {}\n    \
         signatureType: HS256\n",
        file("server.pem"),
        file("server.key"),
        file("token.key"),
    )
}

/// Quotes a path for YAML.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Sources};

    fn create(directory: &Path, client: &[&str]) -> Result<CommandOutcome, Failure> {
        let client = client.iter().map(|name| (*name).to_owned()).collect();
        CreateCertificates { directory: directory.to_owned(), host: vec!["broker.example".to_owned()], client }.run()
    }

    #[test]
    fn creates_a_valid_configuration_and_keeps_existing_files() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path().join("it's");
        create(&dir, &["orders"]).unwrap();
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
        let mode = |name: &str| std::fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["ca.key", "server.key", "orders.key", "token.key"].map(mode), [0o600; 4]);
        assert_eq!((mode("ca.pem"), mode("server.yaml"), read("token.key").len()), (0o644, 0o644, 2 * SECRET_BYTES));
        let config = Config::load(&Sources { file: Some(dir.join("server.yaml")), ..Sources::default() }).unwrap();
        assert!(config.security.certificates.unwrap().client_ca.is_some() && config.security.tokens.is_some());

        let kept = ["ca.pem", "ca.key", "token.key", "server.yaml"].map(read);
        let server = read("server.pem");
        create(&dir, &[]).unwrap();
        assert_eq!(["ca.pem", "ca.key", "token.key", "server.yaml"].map(read), kept);
        assert_ne!(read("server.pem"), server);
        std::fs::remove_file(dir.join("ca.key")).unwrap();
        assert!(create(&dir, &[]).unwrap_err().to_string().contains("whose key is missing"));
        assert!(create(&dir, &["../x"]).is_err() && create(&dir, &["server"]).is_err());
    }
}
