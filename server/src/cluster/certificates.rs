//! Mutual authentication of nodes by certificates: each node presents one, and accepts those signed by a CA of the
//! cluster.
//!
//! Both ends require a server certificate, with any name, so client certificates from the same CA are not accepted.
//! Changed files are reloaded; open connections are not affected.

use std::sync::Arc;

use kubemq_listener::tls::{ClientAuth, Protocol, server_config};
use kubemq_peers::PeerTls;
use kubemq_security::{TlsMaterial, crypto_provider};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{ClientConfig, DistinguishedName, RootCertStore};

/// Verifies a node's certificate by its issuer only.
#[derive(Debug)]
struct NodeCertVerifier {
    trusted_cas: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl NodeCertVerifier {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.trusted_cas,
            intermediates,
            now,
            self.algorithms.all,
        )
    }
}

impl ServerCertVerifier for NodeCertVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(certificate, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    kubemq_listener::verify_handshake_signatures!();
}

impl ClientCertVerifier for NodeCertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(certificate, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    kubemq_listener::verify_handshake_signatures!();
}

/// Builds a node's TLS configuration from its certificate, its key and the cluster's CAs.
pub(super) fn peer_tls(texts: &[String]) -> Result<PeerTls, String> {
    let TlsMaterial { chain, key, trusted_cas } = TlsMaterial::read(texts).map_err(|error| error.to_string())?;
    let provider = Arc::new(crypto_provider());
    let verifier = Arc::new(NodeCertVerifier { trusted_cas, algorithms: provider.signature_verification_algorithms });
    let unusable = |error: rustls::Error| format!("invalid node certificate: {error}");
    let server = server_config(chain.clone(), key.clone_key(), ClientAuth::Custom(verifier.clone()), Protocol::Peer)
        .map_err(|error| format!("invalid node certificate: {error}"))?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)
        .map_err(unusable)?;
    let method = "certificates from the cluster's CA";
    Ok(PeerTls { server, connector: Arc::new(client).into(), method })
}
