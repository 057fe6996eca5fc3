//! A minimal certificate authority (CA) for one machine. It signs certificates for a server and its clients.

use std::time::Duration;

use kubemq_runtime::UnixNanos;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

const SECONDS_PER_DAY: u64 = 24 * 3600;
/// Validity period of the CA certificate.
const CA_VALIDITY: Duration = Duration::from_secs(3650 * SECONDS_PER_DAY);
/// Validity period of issued certificates. Some clients reject certificates that are valid for more than 825 days.
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(820 * SECONDS_PER_DAY);

/// A CA with its private key.
pub struct CertificateAuthority {
    key: KeyPair,
    now: UnixNanos,
}

/// A certificate could not be created.
#[derive(Debug, thiserror::Error)]
#[error("cannot create the certificate")]
pub struct CaError(#[from] rcgen::Error);

/// A certificate and its private key, in PEM.
pub struct CertificateAndKey {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

impl CertificateAuthority {
    /// Creates a CA with a new key.
    ///
    /// # Errors
    ///
    /// If the system's random number generator fails.
    pub fn create(now: UnixNanos) -> Result<Self, CaError> {
        Ok(Self { key: new_key()?, now })
    }

    /// Loads a CA from its private key in PEM.
    ///
    /// # Errors
    ///
    /// If the text is not a valid private key.
    pub fn with_key(key: &str, now: UnixNanos) -> Result<Self, CaError> {
        Ok(Self { key: KeyPair::from_pem(key)?, now })
    }

    /// Returns the CA's self-signed certificate, which others use to verify the certificates it issued, and its key.
    ///
    /// # Errors
    ///
    /// If signing fails.
    pub fn root_certificate(&self) -> Result<CertificateAndKey, CaError> {
        let certificate = self.parameters().self_signed(&self.key)?;
        Ok(CertificateAndKey { certificate: certificate.pem(), key: self.key.serialize_pem() })
    }

    /// Issues a server certificate for the given host names and IP addresses.
    ///
    /// # Errors
    ///
    /// If a host name is invalid.
    pub fn sign_server(&self, hosts: &[String]) -> Result<CertificateAndKey, CaError> {
        let name = hosts.first().map_or("localhost", String::as_str);
        self.sign(CertificateParams::new(hosts)?, name, ExtendedKeyUsagePurpose::ServerAuth)
    }

    /// Issues a client certificate with the given common name.
    ///
    /// # Errors
    ///
    /// If signing fails.
    pub fn sign_client(&self, name: &str) -> Result<CertificateAndKey, CaError> {
        self.sign(CertificateParams::default(), name, ExtendedKeyUsagePurpose::ClientAuth)
    }

    fn parameters(&self) -> CertificateParams {
        let mut parameters = self.with_validity(CertificateParams::default(), CA_VALIDITY);
        parameters.distinguished_name = distinguished_name("kubemq authority of this machine");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters
    }

    fn sign(
        &self,
        parameters: CertificateParams,
        name: &str,
        usage: ExtendedKeyUsagePurpose,
    ) -> Result<CertificateAndKey, CaError> {
        let mut parameters = self.with_validity(parameters, CERTIFICATE_VALIDITY);
        parameters.distinguished_name = distinguished_name(name);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![usage];
        parameters.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let certificate = parameters.signed_by(&key, &Issuer::new(self.parameters(), &self.key))?;
        Ok(CertificateAndKey { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Sets the validity period. It starts a day ago, to allow for clock skew.
    fn with_validity(&self, mut parameters: CertificateParams, validity: Duration) -> CertificateParams {
        let begin = Duration::from_nanos(self.now.0).saturating_sub(Duration::from_secs(SECONDS_PER_DAY));
        parameters.not_before = date_time_ymd(1970, 1, 1) + begin;
        parameters.not_after = parameters.not_before + validity;
        parameters
    }
}

/// A server signs once for each connection, which takes many times as long with the library's default, P-384.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn distinguished_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}
