//! The connection options and the read and write concerns.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_connectors::{Failure, Values};
use mongodb::options::{Acknowledgment, ClientOptions, CollectionOptions, ReadConcern, Tls, TlsOptions, WriteConcern};

/// Timeout for server selection and for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a binding's settings. Keep the returned certificate file until the client is created.
pub(super) async fn read(
    values: &Values,
) -> Result<(ClientOptions, CollectionOptions, Option<CertificateFile>), Failure> {
    let host = values.text("host");
    let address = if host.contains("://") {
        host.to_owned()
    } else {
        let login = match values.optional("username") {
            Some(name) => format!("{}:{}@", escape(name), escape(values.text("password"))),
            None => String::new(),
        };
        format!("mongodb://{login}{host}/{}{}", escape(values.text("database")), values.text("params"))
    };
    let invalid =
        || Failure::permanent("`host`, `database` and `params` do not form a valid MongoDB connection string");
    if address.starts_with("mongodb+srv:") {
        // Parsing such an address looks up its DNS records.
        kubemq_connectors::check::before_connecting()?;
    }
    let mut options = ClientOptions::parse(&address).await.map_err(|_| invalid())?;
    options.connect_timeout = Some(CONNECT_TIMEOUT);
    options.server_selection_timeout = Some(CONNECT_TIMEOUT);
    options.app_name = Some("kubemq".into());
    let certificates = values.optional("ca_cert").map(CertificateFile::new).transpose()?;
    if let Some(certificates) = &certificates {
        let mut tls = match options.tls.take() {
            Some(Tls::Enabled(tls)) => tls,
            _ => TlsOptions::default(),
        };
        tls.ca_file_path = Some(certificates.0.clone());
        options.tls = Some(Tls::Enabled(tls));
    }
    let write = match values.text("write_concurrency") {
        "majority" => Acknowledgment::Majority,
        number => Acknowledgment::Nodes(number.parse().map_err(|_| {
            Failure::permanent(format_args!("`write_concurrency: {number}` is neither a number nor `majority`"))
        })?),
    };
    let write = WriteConcern::builder().w(write).journal(true).build();
    let read = ReadConcern::custom(values.text("read_concurrency"));
    let collection = CollectionOptions::builder().write_concern(write).read_concern(read).build();
    Ok((options, collection, certificates))
}

fn escape(text: &str) -> String {
    let escaped = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => char::from(byte).to_string(),
        other => format!("%{other:02X}"),
    };
    text.bytes().map(escaped).collect()
}

/// A temporary file with the CA certificates, because the driver accepts only a path. It is read once, when the client
/// is created.
pub(super) struct CertificateFile(PathBuf);

impl CertificateFile {
    #[expect(clippy::disallowed_types, reason = "this file holds no broker data")]
    fn new(pem: &str) -> Result<Self, Failure> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("kubemq-{}-{next}.pem", std::process::id()));
        let written = std::fs::File::options().write(true).create_new(true).open(&path);
        written.and_then(|mut file| file.write_all(pem.as_bytes())).map_err(|error| {
            Failure::unavailable(format_args!("cannot write `ca_cert` to {}: {error}", path.display()))
        })?;
        Ok(Self(path))
    }
}

impl Drop for CertificateFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            tracing::debug!(%error, file = %self.0.display(), "could not remove the temporary certificate file");
        }
    }
}
