//! Mutual authentication of nodes, by a shared secret or by certificates.
//!
//! From the secret, each node derives the key of a CA that exists nowhere else, issues itself a certificate, and
//! accepts only peers with a certificate from the same CA. Traffic between nodes is therefore encrypted, an attacker
//! without the secret learns nothing, and there are no files to distribute or renew.
//!
//! A node may have secondary secrets, so that the secret can be rotated one node at a time. It trusts their CAs too,
//! and presents its primary CA cross-signed by each of them. A peer therefore needs only one of the node's secrets.

use std::num::NonZeroU32;
use std::sync::Arc;

use kubemq_listener::tls::{ClientAuth, Protocol, server_config};
use kubemq_peers::{PeerTls, Secret};
use kubemq_runtime::Runtime;
use kubemq_security::{
    Certificates, ExpiryNames, FILE_POLL_INTERVAL, Reload, Source, SourceError, WatchedSources, crypto_provider, read,
};
use kubemq_status::{CertificateExpiries, ProtectionStatus};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use ring::pbkdf2;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::certificates;

/// The min length of a secret. Anyone who can reach the port can test guesses against a node's certificate, at the cost
/// of [`PBKDF2_ITERATIONS`] iterations each.
pub(crate) const MIN_SECRET_LENGTH: usize = 16;
/// Makes each guess take a large fraction of a second.
const PBKDF2_ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// The PKCS#8 prefix of a 32-byte Ed25519 key (RFC 8410).
const ED25519_PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const EXPIRY_NAMES: ExpiryNames = ExpiryNames { chain: "peer", trusted_cas: "peer_ca" };

/// The configured method by which nodes authenticate each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAuth {
    /// A shared secret.
    Secret {
        /// The secret that issues this node's certificate.
        primary: Source,
        /// Other secrets that peers may have instead.
        secondary: Vec<Source>,
    },
    /// Certificates from a CA dedicated to the cluster.
    Certificates(Certificates),
    /// No authentication or encryption.
    None,
}

/// The peer credentials are unusable.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The secret is too short.
    #[error(
        "the cluster secret must have at least {MIN_SECRET_LENGTH} characters: generate one with `openssl rand -hex 32`"
    )]
    Short,
    /// A secondary secret is too short.
    #[error(
        "the secondary cluster secret must have at least {MIN_SECRET_LENGTH} characters: set it to the secret that the \
         other nodes use, or remove it"
    )]
    ShortSecondary,
    /// The secret could not be read.
    #[error("cannot read the cluster secret: {0}")]
    Unreadable(SourceError),
    /// The certificate, its key or its CA is invalid.
    #[error("this node's cluster certificate cannot be used: {0}")]
    Certificates(String),
    /// Key derivation failed.
    #[error("cannot derive keys from the cluster secret: {0}")]
    Keys(String),
}

/// Loads the configured credentials for a cluster. Keeps `expiries` up to date with the configured certificates, and
/// reports a failed reload to `status`.
///
/// # Errors
///
/// [`SecretError`] if the secret is too short or the credentials cannot be read.
pub async fn load(
    protection: &PeerAuth,
    cluster: &str,
    expiries: &CertificateExpiries,
    status: &ProtectionStatus,
    runtime: &Runtime,
) -> Result<Secret, SecretError> {
    let read = async |source: &Source| {
        source.read(runtime).await.map(|text| text.trim().to_owned()).map_err(SecretError::Unreadable)
    };
    let mut others = Vec::new();
    let text = match protection {
        PeerAuth::Secret { primary, secondary } => {
            for source in secondary {
                others.push(read(source).await?);
            }
            read(primary).await?
        }
        PeerAuth::Certificates(certificates) => {
            return from_certificates(certificates, expiries, status, runtime).await;
        }
        PeerAuth::None => return Ok(Secret::none()),
    };
    let cluster = cluster.to_owned();
    let derivation = runtime.tasks.spawn_blocking("cluster-secret", move || shared(&text, &others, &cluster));
    derivation.await.unwrap_or_else(|_| Err(SecretError::Keys("the node is shutting down".to_owned())))
}

/// Loads credentials from certificates, and reloads them when they change.
async fn from_certificates(
    certificates: &Certificates,
    expiries: &CertificateExpiries,
    status: &ProtectionStatus,
    runtime: &Runtime,
) -> Result<Secret, SecretError> {
    let sources = certificates.sources();
    let texts = read(&sources, runtime).await.map_err(|error| SecretError::Certificates(error.to_string()))?;
    let secret = Secret::new(certificates::peer_tls(&texts).map_err(SecretError::Certificates)?);
    EXPIRY_NAMES.record(&texts, expiries);
    let replaced = secret.clone();
    let expiries = expiries.clone();
    let watched = WatchedSources {
        what: "the node certificate",
        sources,
        loaded: Some(texts),
        reload_interval: FILE_POLL_INTERVAL,
        status: status.clone(),
    };
    Reload::start(runtime, watched, move |texts| {
        replaced.replace(certificates::peer_tls(texts)?);
        EXPIRY_NAMES.record(texts, &expiries);
        Ok(())
    });
    Ok(secret)
}

/// Derives credentials from a shared secret and any secondary ones. Each takes a large fraction of a second.
///
/// # Errors
///
/// [`SecretError`] if a secret is too short.
fn shared(text: &str, secondary: &[String], cluster: &str) -> Result<Secret, SecretError> {
    if text.len() < MIN_SECRET_LENGTH {
        return Err(SecretError::Short);
    }
    if secondary.iter().any(|text| text.len() < MIN_SECRET_LENGTH) {
        return Err(SecretError::ShortSecondary);
    }

    let configured = secondary.iter().map(String::as_str).chain([text]);
    let mut accepted: Vec<String> = configured.flat_map(kubemq_schema::secret::forms).collect();
    accepted.retain(|form| form != text && form.len() >= MIN_SECRET_LENGTH);

    let keys = keys(text, &accepted, cluster).map_err(|error| SecretError::Keys(error.to_string()))?;
    Ok(Secret::new(keys))
}

/// Derives the key of a secret's CA.
fn ca_key(text: &str, cluster: &str) -> Result<KeyPair, rcgen::Error> {
    let mut seed = [0; 32];
    let salt = format!("kubemq peers of {cluster}");
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PBKDF2_ITERATIONS, salt.as_bytes(), text.as_bytes(), &mut seed);
    let pkcs8 = [&ED25519_PKCS8_PREFIX[..], &seed].concat();
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &PKCS_ED25519)
}

fn keys(text: &str, secondary: &[String], cluster: &str) -> Result<PeerTls, Box<dyn std::error::Error + Send + Sync>> {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "kubemq peers");
    // Peers ignore the path length of a CA that they trust, so it does not rule out the cross-signed certificates.
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let primary_key = ca_key(text, cluster)?;
    let mut roots = RootCertStore::empty();
    roots.add(ca.self_signed(&primary_key)?.der().clone())?;

    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    let node = CertificateParams::new(vec![PeerTls::SERVER_NAME.to_owned()])?;
    let mut chain = vec![node.signed_by(&key, &Issuer::from_params(&ca, &primary_key))?.der().clone()];
    for text in secondary {
        let secondary_key = ca_key(text, cluster)?;
        roots.add(ca.self_signed(&secondary_key)?.der().clone())?;
        chain.push(ca.signed_by(&primary_key, &Issuer::from_params(&ca, &secondary_key))?.der().clone());
    }
    let roots = Arc::new(roots);
    let private = || PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));

    let server = server_config(chain.clone(), private(), ClientAuth::Required(Arc::clone(&roots)), Protocol::Peer)?;
    let client = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, private())?;
    let method = "the cluster secret";
    Ok(PeerTls { server, connector: Arc::new(client).into(), method })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_types, reason = "the tests connect two nodes over TCP")]

    use std::io;
    use std::time::Duration;

    use kubemq_listener::{Stream as PeerStream, accept};
    use kubemq_runtime::Clock;
    use kubemq_security::{CertificateAndKey, CertificateAuthority};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Sends a message from a node with the first credentials to one with the second, and returns what arrived.
    async fn transfer(from: &Secret, to: &Secret, timeout: Duration) -> io::Result<Vec<u8>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let sending = async {
            let mut connection = from.connect(TcpStream::connect(address).await?).await?;
            connection.write_all(b"hello").await?;
            connection.shutdown().await
        };
        let receiving = async {
            let (socket, _) = listener.accept().await?;
            let mut connection = match to.keys() {
                Some(keys) => accept::handshake(socket, keys.server).await?,
                None => PeerStream::Left(socket),
            };
            let mut received = Vec::new();
            connection.read_to_end(&mut received).await?;
            io::Result::Ok(received)
        };
        // Two incompatible nodes may wait for each other forever.
        let (sent, received) = Clock::real()
            .timeout(timeout, Box::pin(async { tokio::join!(sending, receiving) }))
            .await
            .map_err(io::Error::other)?;
        sent?;
        received
    }

    #[tokio::test]
    async fn only_nodes_with_the_same_secret_can_connect() {
        let secret = |text, cluster| shared(text, &[], cluster).unwrap();
        let one = secret("a secret of many words", "a");
        let same = secret("a secret of many words", "a");
        assert_eq!(transfer(&one, &same, Duration::from_secs(60)).await.unwrap(), b"hello");
        let short = Duration::from_millis(300);
        for other in [secret("another secret of words", "a"), secret("a secret of many words", "b"), Secret::none()] {
            assert!(transfer(&other, &one, short).await.is_err(), "to the node");
            assert!(transfer(&one, &other, short).await.is_err(), "from the node");
        }
        assert!(matches!(shared("short", &[], "a"), Err(SecretError::Short)));
    }

    #[tokio::test]
    async fn nodes_connect_if_they_have_any_secret_in_common() {
        let text = |name: &str| format!("the secret that is called {name}");
        let sets: [&[&str]; 5] =
            [&["old"], &["new"], &["new", "old"], &["other", "third", "old"], &["fourth", "third"]];
        let nodes = sets.map(|names| {
            let secondary: Vec<String> = names[1..].iter().copied().map(text).collect();
            (names, shared(&text(names[0]), &secondary, "a").unwrap())
        });
        for (client_names, client) in &nodes {
            for (server_names, server) in &nodes {
                let expected = client_names.iter().any(|name| server_names.contains(name));
                let result = transfer(client, server, Duration::from_secs(60)).await;
                assert_eq!(result.is_ok(), expected, "{client_names:?} to {server_names:?}: {result:?}");
            }
        }
        assert!(matches!(shared(&text("new"), &["short".to_owned()], "a"), Err(SecretError::ShortSecondary)));
    }

    #[tokio::test]
    async fn only_server_certificates_from_the_cluster_ca_are_accepted() {
        let now = Clock::real().wall();
        let ca = CertificateAuthority::create(now).unwrap();
        let other_ca = CertificateAuthority::create(now).unwrap();
        let trusted = ca.root_certificate().unwrap().certificate;
        let credentials_from = |certified: CertificateAndKey| {
            let keys = certificates::peer_tls(&[certified.certificate, certified.key, trusted.clone()]).unwrap();
            Secret::new(keys)
        };
        let server =
            |ca: &CertificateAuthority, host: &str| credentials_from(ca.sign_server(&[host.to_owned()]).unwrap());
        let one = server(&ca, "a.example");
        let same = server(&ca, "b.example");
        assert_eq!(transfer(&one, &same, Duration::from_secs(60)).await.unwrap(), b"hello");
        for other in
            [server(&other_ca, "a.example"), credentials_from(ca.sign_client("orders").unwrap()), Secret::none()]
        {
            assert!(transfer(&other, &one, Duration::from_millis(300)).await.is_err(), "to the node");
            assert!(transfer(&one, &other, Duration::from_millis(300)).await.is_err(), "from the node");
        }
    }

    /// A node of 0.7.0 keeps the mark of its file, and accepts the secret without it too.
    #[tokio::test]
    async fn a_byte_order_mark_does_not_separate_nodes() {
        let marked = shared("\u{feff}a secret of many words", &["a secret of many words".to_owned()], "a").unwrap();
        let plain = shared("a secret of many words", &[], "a").unwrap();

        assert_eq!(transfer(&marked, &plain, Duration::from_secs(60)).await.unwrap(), b"hello");
    }
}
