//! The TLS client configuration shared by all messaging kinds.

use std::sync::Arc;

use kubemq_connectors::{Failure, Field, Values};
use kubemq_listener::tls::crypto_provider;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};

pub(crate) const CA_CERT: Field = Field::text("ca_cert", "trusted CA certificates, in PEM; defaults to the system's");
pub(crate) const CLIENT_CERTIFICATE: Field =
    Field::text("client_certificate", "the client certificate, in PEM").aliases(&["cert_file"]);
pub(crate) const CLIENT_KEY: Field =
    Field::text("client_key", "private key of `client_certificate`, in PEM").secret().aliases(&["cert_key"]);
pub(crate) const INSECURE: Field = Field::flag(
    "insecure",
    "whether to skip verification of the server's certificate; for testing only, and not with `ca_cert`",
)
.aliases(&["skip_insecure"]);

/// The TLS settings.
pub(crate) const FIELDS: &[Field] = &[CA_CERT, CLIENT_CERTIFICATE, CLIENT_KEY, INSECURE];

/// Returns whether any TLS setting is set.
pub(crate) fn is_configured(values: &Values) -> bool {
    FIELDS.iter().any(|field| values.has(field.name))
}

/// Checks the settings of a connection without TLS. `remedy` says how to turn TLS on.
///
/// # Errors
///
/// A permanent failure if a certificate is set, because it would be ignored.
pub(crate) fn reject_certificates(values: &Values, remedy: &str) -> Result<(), Failure> {
    let Some(field) = [CA_CERT, CLIENT_CERTIFICATE].into_iter().find(|field| values.has(field.name)) else {
        return Ok(());
    };

    let name = field.name;
    Err(Failure::permanent(format_args!(
        "`{name}` is set, but the connection would have no TLS: {remedy}, or remove `{name}`"
    )))
}

/// Builds the TLS client configuration.
///
/// # Errors
///
/// A permanent failure if a certificate or key cannot be parsed, if one is set without the other, or if the CA would be
/// ignored.
pub(crate) fn config(values: &Values) -> Result<ClientConfig, Failure> {
    if values.has(CA_CERT.name) && values.flag(INSECURE.name) {
        return Err(Failure::permanent(
            "`ca_cert` is set, but `insecure: true` would accept any certificate: remove one of them",
        ));
    }

    let provider = Arc::new(crypto_provider());
    let roots = Arc::new(roots(values.optional("ca_cert"))?);
    let verifier: Arc<dyn ServerCertVerifier> = if values.flag("insecure") {
        Arc::new(AcceptAnyCertificate { algorithms: provider.signature_verification_algorithms })
    } else {
        WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build().map_err(|error| {
            Failure::permanent(format_args!("no trusted CA certificate was found; set `ca_cert`: {error}"))
        })?
    };
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(Failure::permanent)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    match (values.optional("client_certificate"), values.optional("client_key")) {
        (None, None) => Ok(builder.with_no_client_auth()),
        (Some(chain), Some(key)) => {
            let chain = certificates("client_certificate", chain)?;
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
                .map_err(|_| Failure::permanent("`client_key` does not contain a PEM key"))?;
            let mismatch =
                |error| Failure::permanent(format_args!("`client_certificate` and `client_key` do not match: {error}"));
            let identity = CertifiedKey::new(chain, provider.key_provider.load_private_key(key).map_err(mismatch)?);
            match identity.keys_match() {
                Err(error @ rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(mismatch(error)),
                // The server may accept a certificate that we cannot parse, such as one of X.509 version 1.
                _ => Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))),
            }
        }
        (Some(_), None) => Err(Failure::permanent("`client_certificate` is set without `client_key`")),
        (None, Some(_)) => Err(Failure::permanent("`client_key` is set without `client_certificate`")),
    }
}

fn certificates(field: &str, pem: &str) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(Failure::permanent(format_args!("`{field}` does not contain a PEM certificate"))),
    }
}

fn roots(pem: Option<&str>) -> Result<RootCertStore, Failure> {
    let mut roots = RootCertStore::empty();
    match pem {
        Some(pem) => {
            for certificate in certificates("ca_cert", pem)? {
                roots.add(certificate).map_err(|error| {
                    Failure::permanent(format_args!(
                        "`ca_cert` contains a certificate that cannot be used as a CA: {error}"
                    ))
                })?;
            }
        }
        None => {
            roots.add_parsable_certificates(crate::system_roots::certificates().iter().cloned());
        }
    }
    Ok(roots)
}

/// Accepts any certificate. The server must still prove that it holds the certificate's key.
#[derive(Debug)]
struct AcceptAnyCertificate {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    kubemq_listener::verify_handshake_signatures!();
}
