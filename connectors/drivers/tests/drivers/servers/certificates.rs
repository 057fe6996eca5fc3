//! Certificates for 127.0.0.1.

use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::grant_access;

/// A server certificate and the CA that signed it.
pub struct Certificates {
    /// The CA certificate in PEM, which a client must trust.
    pub ca: String,
    /// The file with the CA certificate.
    pub ca_file: PathBuf,
    /// The file with the server's certificate.
    pub certificate: PathBuf,
    /// The file with its key.
    pub key: PathBuf,
}

impl Certificates {
    /// Creates new certificates in a folder.
    pub fn new(folder: &Path) -> Self {
        let mut ca_params = CertificateParams::new(Vec::new()).expect("an empty name list is valid");
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // The CA needs a different name from the certificates that it signs, or it would be mistaken for one of them.
        ca_params.distinguished_name.push(DnType::CommonName, "test CA");
        let ca_key = KeyPair::generate().expect("a key can be generated");
        let ca = ca_params.self_signed(&ca_key).expect("the certificate can be signed").pem();
        let key = KeyPair::generate().expect("a key can be generated");
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let certificate = CertificateParams::new(names)
            .and_then(|names| names.signed_by(&key, &Issuer::new(ca_params, ca_key)))
            .expect("the certificate can be signed")
            .pem();
        let write = |name: &str, text: &str| {
            use std::os::unix::fs::PermissionsExt as _;
            let path = folder.join(name);
            std::fs::write(&path, text).expect("the folder is writable");
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("we own the file");
            grant_access(&path);
            path
        };
        Self {
            ca_file: write("ca.pem", &ca),
            certificate: write("certificate.pem", &certificate),
            key: write("key.pem", &key.serialize_pem()),
            ca,
        }
    }
}
