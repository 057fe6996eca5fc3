//! The server side of TLS, and the names in certificates.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

/// Returns the only crypto provider that the program uses.
#[must_use]
#[expect(deprecated, reason = "the replacement would add a second cryptography library")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Implements the methods with which rustls checks that a peer holds its certificate's key. They are the same in every
/// verifier of clients or servers. The verifier needs a field `algorithms: WebPkiSupportedAlgorithms`.
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// How a port treats client certificates.
pub enum ClientAuth {
    /// It requests none.
    None,
    /// A certificate must be signed by one of these CAs, but a client may connect without one.
    Optional(Arc<RootCertStore>),
    /// Every client needs a certificate signed by one of these CAs.
    Required(Arc<RootCertStore>),
    /// The verifier decides.
    Custom(Arc<dyn ClientCertVerifier>),
}

/// What a port speaks inside TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/2 only.
    Http2,
    /// HTTP/1.1 and HTTP/2.
    Http,
    /// A protocol that has no name in the handshake.
    Unnamed,
    /// The protocol between nodes, which needs TLS 1.3.
    Peer,
}

/// Why a TLS configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The certificate or the key is unusable, or they do not belong together.
    #[error("{}", crate::tls_errors::explain(.0))]
    KeyPair(rustls::Error),
    /// The CAs for client certificates are unusable.
    #[error(transparent)]
    ClientCa(#[from] VerifierBuilderError),
}

/// Builds the TLS configuration of a port.
///
/// # Errors
///
/// [`TlsError`] if the key or the CAs are unusable.
pub fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clients: ClientAuth,
    protocol: Protocol,
) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = Arc::new(crypto_provider());
    let verifier = |cas| WebPkiClientVerifier::builder_with_provider(cas, Arc::clone(&provider));
    let verifier = match clients {
        ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
        ClientAuth::Optional(cas) => verifier(cas).allow_unauthenticated().build()?,
        ClientAuth::Required(cas) => verifier(cas).build()?,
        ClientAuth::Custom(verifier) => verifier,
    };
    let tls13 = [&rustls::version::TLS13];
    let (versions, application_protocols): (&[&SupportedProtocolVersion], _) = match protocol {
        Protocol::Http2 => (rustls::DEFAULT_VERSIONS, vec![b"h2".to_vec()]),
        Protocol::Http => (rustls::DEFAULT_VERSIONS, vec![b"h2".to_vec(), b"http/1.1".to_vec()]),
        Protocol::Unnamed => (rustls::DEFAULT_VERSIONS, Vec::new()),
        Protocol::Peer => (&tls13, Vec::new()),
    };
    let builder =
        ServerConfig::builder_with_provider(provider).with_protocol_versions(versions).map_err(TlsError::KeyPair)?;
    let mut config =
        builder.with_client_cert_verifier(verifier).with_single_cert(chain, key).map_err(TlsError::KeyPair)?;
    config.alpn_protocols = application_protocols;
    Ok(Arc::new(config))
}

/// The part of a certificate that names its holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameField {
    /// The only common name (CN) or, if there is none, the first subject alternative name (SAN).
    #[default]
    CommonName,
    /// The first SAN that is a URI, such as a SPIFFE id.
    Uri,
    /// The first SAN that is a DNS name.
    Dns,
    /// The first SAN that is an email address.
    Email,
}

/// Returns the name of a certificate's holder, or `None` if the field is missing or ambiguous.
#[must_use]
pub fn certificate_name(certificate: &CertificateDer<'_>, field: NameField) -> Option<Arc<str>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let mut common_names = certificate.subject().iter_common_name();
    let name = match (field, common_names.next(), common_names.next()) {
        (NameField::CommonName, Some(_), Some(_)) => return None,
        (NameField::CommonName, Some(name), None) => name.as_str().ok()?,
        _ => {
            let alternatives = &certificate.subject_alternative_name().ok()??.value.general_names;
            alternatives.iter().find_map(|name| match (field, name) {
                (NameField::CommonName | NameField::Uri, GeneralName::URI(name))
                | (NameField::CommonName | NameField::Dns, GeneralName::DNSName(name))
                | (NameField::CommonName | NameField::Email, GeneralName::RFC822Name(name)) => Some(*name),
                _ => None,
            })?
        }
    };
    (!name.is_empty()).then(|| name.into())
}

/// Returns the host names and IP addresses for which a server's certificate is valid.
#[must_use]
pub fn certificate_hosts(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some(alternatives)) = certificate.subject_alternative_name() else { return Vec::new() };

    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            v4.or(v6).ok().map(|address| address.to_string())
        }
        _ => None,
    };
    alternatives.value.general_names.iter().filter_map(host).collect()
}

/// Returns a certificate's whole subject.
#[must_use]
pub fn certificate_subject(certificate: &CertificateDer<'_>) -> String {
    X509Certificate::from_der(certificate).map(|(_, parsed)| parsed.subject().to_string()).unwrap_or_default()
}

/// Returns the end of a certificate's validity, in seconds since the Unix epoch.
#[must_use]
pub fn certificate_expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;

    #[test]
    fn name_comes_from_the_selected_field() {
        let names = |common_name: Option<&str>| {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            common_name.into_iter().for_each(|name| params.distinguished_name.push(DnType::CommonName, name));
            params.subject_alt_names = vec![
                SanType::URI("spiffe://shop/orders".try_into().unwrap()),
                SanType::DnsName("orders.shop".try_into().unwrap()),
            ];
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            [NameField::CommonName, NameField::Uri, NameField::Dns, NameField::Email]
                .map(|field| certificate_name(certificate.der(), field).as_deref().unwrap_or("none").to_owned())
        };
        assert_eq!(names(Some("orders")), ["orders", "spiffe://shop/orders", "orders.shop", "none"]);
        assert_eq!(names(None), ["spiffe://shop/orders", "spiffe://shop/orders", "orders.shop", "none"]);
    }
}
