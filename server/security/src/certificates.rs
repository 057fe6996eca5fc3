//! TLS: the server certificate and the verification of client certificates.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use kubemq_access::tokens::decode_if_base64;
use kubemq_access::{Audience, AuthFailures, PortKind, TlsForPort};
use kubemq_listener::accept;
use kubemq_listener::tls::{ClientAuth, Protocol, TlsError, certificate_expiry, server_config};
use kubemq_status::CertificateExpiries;
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{RootCertStore, ServerConfig};

use super::Source;

/// The prefix of PEM text.
const PEM: &[&str] = &["-----BEGIN "];

/// Where the certificates are loaded from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// The server certificate, followed by any intermediate certificates.
    pub certificate: Source,
    /// The server's private key.
    pub key: Source,
    /// The CAs that client certificates must chain to. With `None`, clients need no certificate.
    pub client_ca: Option<Source>,
}

impl Certificates {
    /// Returns all sources in the order that [`TlsMaterial::read`] expects.
    pub fn sources(&self) -> Vec<Source> {
        [Some(&self.certificate), Some(&self.key), self.client_ca.as_ref()].into_iter().flatten().cloned().collect()
    }
}

/// The certificates are invalid. The message prefix is KubeMQ's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Error 201: error on loading TLS keys: {0}")]
pub struct CertificateError(String);

/// A certificate chain, its private key, and the CAs used to verify the other side.
pub struct TlsMaterial {
    /// The certificate, followed by those of its issuers.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key of the certificate.
    pub key: PrivateKeyDer<'static>,
    /// The CAs that verify the other side.
    pub trusted_cas: RootCertStore,
}

impl TlsMaterial {
    /// Parses the certificate, the key and the optional CAs, in that order.
    pub fn read(texts: &[String]) -> Result<Self, CertificateError> {
        let [certificate, key, trusted @ ..] = texts else {
            return Err(CertificateError("no certificate was given".to_owned()));
        };
        let chain =
            certificates(certificate).map_err(|reason| CertificateError(format!("invalid cert data: {reason}")))?;
        let key = PrivateKeyDer::from_pem_slice(decode_if_base64(key, PEM).as_bytes())
            // The library's error may quote the key.
            .map_err(|_| CertificateError("invalid key data: no private key in PEM format found".to_owned()))?;
        let mut trusted_cas = RootCertStore::empty();
        for text in trusted {
            let invalid = |reason| CertificateError(format!("invalid ca data: {reason}"));
            for ca in certificates(text).map_err(invalid)? {
                trusted_cas.add(ca).map_err(|error| invalid(error.to_string()))?;
            }
        }
        Ok(Self { chain, key, trusted_cas })
    }
}

/// The names under which a certificate and the CAs that go with it are reported.
#[derive(Clone, Copy)]
pub struct ExpiryNames {
    /// The name of the certificate.
    pub chain: &'static str,
    /// The name of the CAs.
    pub trusted_cas: &'static str,
}

impl ExpiryNames {
    /// Records the expiry of what [`TlsMaterial::read`] has accepted. A chain ends with its first certificate to
    /// expire. A list of CAs ends with its last, because it keeps the old CA during a rotation.
    pub fn record(self, texts: &[String], expiries: &CertificateExpiries) {
        let times = |index: usize| {
            let read = texts.get(index).and_then(|text| certificates(text).ok()).unwrap_or_default();
            read.into_iter().filter_map(|certificate| certificate_expiry(&certificate))
        };
        if let Some(expires_at) = times(0).min() {
            expiries.set(self.chain, expires_at);
        }
        if let Some(expires_at) = times(2).max() {
            expiries.set(self.trusted_cas, expires_at);
        }
    }
}

/// The server's TLS configuration for each kind of port.
pub(super) struct ServerConfigs {
    http2: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    unnamed: Arc<ServerConfig>,
    management: Arc<ServerConfig>,
}

impl ServerConfigs {
    /// Builds the configurations from the certificate, the key and the optional client CAs, in that order.
    pub(super) fn read(texts: &[String]) -> Result<Self, CertificateError> {
        let TlsMaterial { chain, key, trusted_cas } = TlsMaterial::read(texts)?;
        let clients = (texts.len() > 2).then(|| Arc::new(trusted_cas));
        let build = |audience, protocol| build(audience, protocol, chain.clone(), key.clone_key(), clients.clone());
        Ok(Self {
            http2: build(Audience::Clients, Protocol::Http2)?,
            http: build(Audience::Clients, Protocol::Http)?,
            unnamed: build(Audience::Clients, Protocol::Unnamed)?,
            management: build(Audience::Operators, Protocol::Http)?,
        })
    }
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = decode_if_base64(text, PEM);
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match read {
        Ok(read) if read.is_empty() => Err("no certificate in PEM format found".to_owned()),
        Ok(read) => Ok(read),
        Err(error) => Err(error.to_string()),
    }
}

fn build(
    audience: Audience,
    protocol: Protocol,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clients: Option<Arc<RootCertStore>>,
) -> Result<Arc<ServerConfig>, CertificateError> {
    let clients = match clients {
        None => ClientAuth::None,
        Some(cas) if audience == Audience::Operators => ClientAuth::Optional(cas),
        Some(cas) => ClientAuth::Required(cas),
    };
    server_config(chain, key, clients, protocol).map_err(|error| match error {
        TlsError::KeyPair(_) => CertificateError(format!("error creating x509 key pair: {error}")),
        TlsError::ClientCa(error) => CertificateError(format!("invalid ca data: {error}")),
    })
}

/// The server's reloadable TLS configuration. Open connections keep the configuration they started with. Clones share
/// state.
#[derive(Clone)]
pub(super) struct Tls(Arc<RwLock<ServerConfigs>>);

impl Tls {
    pub(super) fn new(server: ServerConfigs) -> Self {
        Self(Arc::new(RwLock::new(server)))
    }

    pub(super) fn replace(&self, server: ServerConfigs) {
        *self.0.write() = server;
    }

    /// Returns the configuration of each port, which reports failed handshakes to `failures`.
    pub(super) fn for_ports(self, failures: AuthFailures) -> TlsForPort {
        Box::new(move |port| Arc::new(PortTls { tls: self.clone(), port, failures: failures.clone() }))
    }
}

/// The TLS configuration of one port. A failed handshake counts as a failed authentication.
struct PortTls {
    tls: Tls,
    port: PortKind,
    failures: AuthFailures,
}

impl accept::Tls for PortTls {
    fn config(&self) -> Arc<ServerConfig> {
        let server = self.tls.0.read();
        Arc::clone(match (self.port.audience, self.port.alpn) {
            (Audience::Operators, _) => &server.management,
            (Audience::Clients, Protocol::Http2) => &server.http2,
            (Audience::Clients, Protocol::Http) => &server.http,
            (Audience::Clients, Protocol::Unnamed | Protocol::Peer) => &server.unnamed,
        })
    }

    fn reject(&self, error: io::Error, from: IpAddr) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.failures.add(&error.to_string(), Some(from)).await })
    }
}
