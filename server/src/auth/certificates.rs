//! TLS: the certificate that the server shows, and those that it asks its clients for.

use std::io;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use super::source::{Source, decoded};

/// What a text in PEM begins with.
const PEM: &[&str] = &["-----BEGIN "];

/// Returns the cryptography of TLS.
#[expect(deprecated, reason = "its successor takes a second library for cryptography")]
pub(crate) fn cryptography() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Where the certificates are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// The server's, with those between it and its authority.
    pub certificate: Source,
    /// Its private key.
    pub key: Source,
    /// The authorities whose clients may connect; where there is none, clients need no certificate.
    pub clients: Option<Source>,
}

impl Certificates {
    /// Returns all sources in the order in which [`Pair::read`] wants them.
    pub(crate) fn sources(&self) -> Vec<Source> {
        [Some(&self.certificate), Some(&self.key), self.clients.as_ref()].into_iter().flatten().cloned().collect()
    }
}

/// Why certificates cannot be used. The words are those of the original.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Error 201: error on loading TLS keys: {0}")]
pub struct CertificateError(String);

/// Which interface a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// gRPC: HTTP/2 alone.
    Grpc,
    /// REST and WebSocket.
    Rest,
    /// The interface for operators: probes have no certificates, so who shows none is let in as a stranger.
    Management,
}

/// A certificate with its key, and the authorities of those on the other side.
pub(crate) struct Pair {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) authorities: RootCertStore,
}

impl Pair {
    /// Returns what `texts` hold: certificate, key, and authorities if there are any.
    pub(crate) fn read(texts: &[String]) -> Result<Self, CertificateError> {
        let [certificate, key, trusted @ ..] = texts else {
            return Err(CertificateError("there is no certificate".to_owned()));
        };
        let chain =
            certificates(certificate).map_err(|reason| CertificateError(format!("invalid cert data: {reason}")))?;
        let key = PrivateKeyDer::from_pem_slice(decoded(key, PEM).as_bytes())
            // The library's reason may quote the key.
            .map_err(|_| CertificateError("invalid key data: there is no private key in PEM in it".to_owned()))?;
        let mut authorities = RootCertStore::empty();
        for text in trusted {
            let invalid = |reason| CertificateError(format!("invalid ca data: {reason}"));
            for authority in certificates(text).map_err(invalid)? {
                authorities.add(authority).map_err(|error| invalid(error.to_string()))?;
            }
        }
        Ok(Self { chain, key, authorities })
    }
}

/// The server's side of TLS on each port.
pub(super) struct ServerSide {
    grpc: Arc<ServerConfig>,
    rest: Arc<ServerConfig>,
    management: Arc<ServerConfig>,
}

impl ServerSide {
    /// Returns the server's side that `texts` describe: certificate, key, and authorities of clients if there are any.
    pub(super) fn read(texts: &[String]) -> Result<Self, CertificateError> {
        let Pair { chain, key, authorities } = Pair::read(texts)?;
        let clients = (texts.len() > 2).then(|| Arc::new(authorities));
        let build = |port| build(port, chain.clone(), key.clone_key(), clients.clone());
        Ok(Self { grpc: build(Port::Grpc)?, rest: build(Port::Rest)?, management: build(Port::Management)? })
    }
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = decoded(text, PEM);
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match read {
        Ok(read) if read.is_empty() => Err("there is no certificate in PEM in it".to_owned()),
        Ok(read) => Ok(read),
        Err(error) => Err(error.to_string()),
    }
}

fn build(
    port: Port,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clients: Option<Arc<RootCertStore>>,
) -> Result<Arc<ServerConfig>, CertificateError> {
    let invalid = |error: String| CertificateError(format!("error creating x509 key pair: {error}"));
    let provider = Arc::new(cryptography());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| invalid(error.to_string()))?;
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
            let verifier = if port == Port::Management { verifier.allow_unauthenticated() } else { verifier };
            let verifier = verifier.build().map_err(|error| CertificateError(format!("invalid ca data: {error}")))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let mut config = builder.with_single_cert(chain, key).map_err(|error| invalid(error.to_string()))?;
    config.alpn_protocols = match port {
        Port::Grpc => vec![b"h2".to_vec()],
        Port::Rest | Port::Management => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
    };
    Ok(Arc::new(config))
}

/// The server's side of TLS, which may change while connections are open: these go on as they began. Clones are the same.
#[derive(Clone)]
pub(crate) struct Tls(Arc<RwLock<ServerSide>>);

impl Tls {
    pub(super) fn new(server: ServerSide) -> Self {
        Self(Arc::new(RwLock::new(server)))
    }

    pub(super) fn replace(&self, server: ServerSide) {
        *self.0.write() = server;
    }

    /// Returns how a connection to `port` that begins now is set up.
    pub(crate) fn of(&self, port: Port) -> Arc<ServerConfig> {
        let server = self.0.read();
        Arc::clone(match port {
            Port::Grpc => &server.grpc,
            Port::Rest => &server.rest,
            Port::Management => &server.management,
        })
    }
}

/// Returns the common name in a certificate that was verified.
///
/// # Errors
///
/// When it has none, or several.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> io::Result<Arc<str>> {
    let unusable = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
    let (_, certificate) =
        X509Certificate::from_der(certificate).map_err(|_| unusable("the client's certificate cannot be read"))?;
    let mut names = certificate.subject().iter_common_name();
    match (names.next().map(|name| name.as_str()), names.next()) {
        (Some(Ok(name)), None) if !name.is_empty() => Ok(Arc::from(name)),
        _ => Err(unusable("the client's certificate has no common name, or several")),
    }
}
