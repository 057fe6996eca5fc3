//! The connection options and the read and write concerns.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_connectors::{Failure, Values};
use mongodb::error::ErrorKind;
use mongodb::options::{Acknowledgment, ClientOptions, CollectionOptions, ReadConcern, Tls, TlsOptions, WriteConcern};

/// Timeout for server selection and for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The options with which the server's certificate is not verified.
const UNVERIFIED: [&str; 4] = ["ssl=false", "tls=false", "tlsAllowInvalidCertificates=true", "tlsInsecure=true"];

/// Reads a binding's settings. Keep the returned certificate file until the client is created.
pub(super) async fn read(
    values: &Values,
) -> Result<(ClientOptions, CollectionOptions, Option<CertificateFile>), Failure> {
    let address = address(values);
    check_verification(&address, values)?;
    if address.starts_with("mongodb+srv:") {
        // Parsing such an address looks up its DNS records.
        kubemq_connectors::check::before_connecting()?;
    }
    let mut options = ClientOptions::parse(&address).await.map_err(|error| match *error.kind {
        ErrorKind::DnsResolve { .. } | ErrorKind::Io(_) => Failure::unavailable(&error.kind),
        // The driver's message may quote the password.
        _ => Failure::permanent("`host`, `database` and `params` do not form a valid MongoDB connection string"),
    })?;
    options.connect_timeout.get_or_insert(CONNECT_TIMEOUT);
    options.server_selection_timeout.get_or_insert(CONNECT_TIMEOUT);
    options.app_name.get_or_insert_with(|| "kubemq".into());
    let certificates = values.optional("ca_cert").map(CertificateFile::new).transpose()?;
    if let Some(certificates) = &certificates {
        let mut tls = match options.tls.take() {
            Some(Tls::Enabled(tls)) => tls,
            _ => TlsOptions::default(),
        };
        tls.ca_file_path = Some(certificates.0.clone());
        options.tls = Some(Tls::Enabled(tls));
    }
    let write = write_concern(values, options.write_concern.take())?;
    let read = options.read_concern.clone().filter(|_| !values.has("read_concurrency"));
    let read = read.unwrap_or_else(|| ReadConcern::custom(values.text("read_concurrency")));
    let collection = CollectionOptions::builder().write_concern(write).read_concern(read).build();
    Ok((options, collection, certificates))
}

/// Builds the connection string. The settings add to what a URL in `host` has, and the URL's own login comes first.
fn address(values: &Values) -> String {
    let host = values.text("host");
    let url = match host.contains("://") {
        true => host.to_owned(),
        false => format!("mongodb://{host}/{}", escape(values.text("database"))),
    };
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));
    let mut login = if login.is_empty() { escape(values.text("username")) } else { login.to_owned() };
    if !login.is_empty()
        && !login.contains(':')
        && let Some(password) = values.optional("password")
    {
        login = format!("{login}:{}", escape(password));
    }
    if !login.is_empty() {
        login.push('@');
    }
    // The driver rejects an option that is repeated.
    let name = |option: &str| option.split('=').next().map(str::to_ascii_lowercase);
    let is_new = |option: &&str| query.split('&').all(|own| name(own) != name(option));
    let added = values.text("params").trim_start_matches('?').split('&').filter(is_new);
    let options: Vec<&str> = query.split('&').chain(added).filter(|option| !option.is_empty()).collect();
    let separator = if options.is_empty() { "" } else { "?" };
    format!("{scheme}://{login}{servers}/{database}{separator}{}", options.join("&"))
}

/// Rejects a CA that the options of the address would leave unused.
fn check_verification(address: &str, values: &Values) -> Result<(), Failure> {
    let query = address.split_once('?').map_or("", |(_, query)| query);
    let has_ca_file = query.split('&').any(|option| option.to_ascii_lowercase().starts_with("tlscafile="));
    if !values.has("ca_cert") && !has_ca_file {
        return Ok(());
    }

    let ca_setting = if values.has("ca_cert") { "ca_cert" } else { "tlsCAFile" };
    match query.split('&').find(|option| UNVERIFIED.iter().any(|known| known.eq_ignore_ascii_case(option))) {
        Some(option) => Err(Failure::permanent(format_args!(
            "`{ca_setting}` is set, but the option `{option}` turns verification off; remove one of them"
        ))),
        None => Ok(()),
    }
}

/// Returns the write concern: that of the setting, or else that of the address, or else a majority.
fn write_concern(values: &Values, of_address: Option<WriteConcern>) -> Result<WriteConcern, Failure> {
    let mut concern = of_address.unwrap_or_default();
    let servers = match values.optional("write_concurrency") {
        None => concern.w.take().unwrap_or(Acknowledgment::Majority),
        Some("majority") => Acknowledgment::Majority,
        Some(number) => Acknowledgment::Nodes(number.parse().map_err(|_| {
            Failure::permanent(format_args!("`write_concurrency: {number}` is neither a number nor `majority`"))
        })?),
    };
    // A message leaves its channel only after a confirmation.
    concern.w = Some(if servers == Acknowledgment::Nodes(0) { Acknowledgment::Nodes(1) } else { servers });
    concern.journal.get_or_insert(true);
    Ok(concern)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn values(settings: &[(&str, &str)]) -> Values {
        let settings = [("database", "d"), ("collection", "c")].into_iter().chain(settings.iter().copied());
        Values::check(&[super::super::KIND.about.fields], settings).unwrap()
    }

    #[test]
    fn settings_add_to_the_address() {
        for (host, expected) in [
            ("a:1,b:2", "mongodb://u:p%40@a:1,b:2/d?tls=true&w=2"),
            ("mongodb://a", "mongodb://u:p%40@a/?tls=true&w=2"),
            ("mongodb+srv://own@a/e?W=3", "mongodb+srv://own:p%40@a/e?W=3&tls=true"),
            ("mongodb://own:x@a/", "mongodb://own:x@a/?tls=true&w=2"),
        ] {
            let settings = [("host", host), ("username", "u"), ("password", "p@"), ("params", "?tls=true&w=2")];
            assert_eq!(address(&values(&settings)), expected);
        }
    }

    #[tokio::test]
    async fn concerns_of_the_address_count_unless_a_setting_overrides_them() {
        let concerns = async |settings: &[(&str, &str)]| read(&values(settings)).await.unwrap().1;
        let address = ("host", "mongodb://127.0.0.1/?w=2&journal=false&readConcernLevel=majority");
        let of_address = concerns(&[address]).await;
        assert_eq!(
            of_address.write_concern,
            Some(WriteConcern::builder().w(Acknowledgment::Nodes(2)).journal(false).build())
        );
        assert_eq!(of_address.read_concern, Some(ReadConcern::majority()));
        let overridden = concerns(&[address, ("write_concurrency", "3")]).await;
        assert_eq!(overridden.write_concern.unwrap().w, Some(Acknowledgment::Nodes(3)));
        let default = concerns(&[("host", "127.0.0.1")]).await;
        assert_eq!(default.write_concern.unwrap().w, Some(Acknowledgment::Majority));
    }
}
