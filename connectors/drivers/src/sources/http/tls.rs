//! TLS for listeners, including client certificates.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use kubemq_connectors::{Failure, Values};
use kubemq_listener::accept;
use kubemq_listener::tls::{
    ClientAuth, NameField, Protocol, TlsError, certificate_name, certificate_subject, server_config,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{RootCertStore, ServerConfig};

/// A listener's TLS configuration. Two are equal if their settings are equal.
#[derive(Clone)]
pub(super) struct Tls {
    settings: [String; 3],
    config: Arc<ServerConfig>,
}

impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}

impl Tls {
    /// Reads the settings. Returns `None` if TLS is off.
    pub(super) fn read(values: &Values) -> Result<Option<Self>, Failure> {
        let settings = ["tls_certificate", "tls_key", "client_authority"].map(|name| values.text(name).to_owned());
        let [certificate, key, client_ca] = &settings;
        if settings.iter().all(String::is_empty) {
            return Ok(None);
        }
        let invalid =
            |field: &str, reason: &dyn std::fmt::Display| Failure::permanent(format_args!("`{field}`: {reason}"));
        let chain = certificates("tls_certificate", certificate)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| invalid("tls_key", &error))?;
        let clients = if client_ca.is_empty() {
            ClientAuth::None
        } else {
            let mut roots = RootCertStore::empty();
            for root in certificates("client_authority", client_ca)? {
                roots.add(root).map_err(|error| invalid("client_authority", &error))?;
            }
            // Bindings that require a client certificate reject callers without one themselves, because other bindings
            // may share the port.
            ClientAuth::Optional(Arc::new(roots))
        };
        let config = server_config(chain, key, clients, Protocol::Http).map_err(|error| match error {
            TlsError::KeyPair(_) => invalid("tls_key", &error),
            TlsError::ClientCa(error) => invalid("client_authority", &error),
        })?;
        Ok(Some(Self { settings, config }))
    }

    /// Returns whether callers are asked for a client certificate.
    pub(super) fn requests_client_certificates(&self) -> bool {
        !self.settings[2].is_empty()
    }
}

impl accept::Tls for Tls {
    fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    fn reject(&self, error: io::Error, from: IpAddr) -> BoxFuture<'_, ()> {
        tracing::debug!(%error, %from, "TLS handshake failed");
        Box::pin(std::future::ready(()))
    }
}

fn certificates(field: &str, text: &str) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| Failure::permanent(format_args!("`{field}` does not contain a PEM certificate")))
}

/// Returns the name in a client certificate, or its whole subject if it has none.
pub(super) fn client_name(certificate: &CertificateDer<'_>) -> Arc<str> {
    certificate_name(certificate, NameField::CommonName).unwrap_or_else(|| certificate_subject(certificate).into())
}
