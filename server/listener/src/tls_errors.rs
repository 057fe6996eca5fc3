//! Explains the TLS errors that the library reports only by a code, such as `CaUsedAsEndEntity`.

use std::error::Error;
use std::io;

use kubemq_runtime::chain;
use rustls::CertificateError;

/// Returns the TLS error that caused `error`, if there is one.
#[must_use]
pub fn find<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // An I/O error does not report the error that it wraps as its source.
    if let Some(wrapped) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return find(wrapped);
    }

    error.downcast_ref().or_else(|| find(error.source()?))
}

/// Returns the text of `error` and its sources. For a common fault of a certificate, it adds the cause and the remedy.
#[must_use]
pub fn explain(error: &(dyn Error + 'static)) -> String {
    match find(error).and_then(advice) {
        Some(advice) => format!("{}: {advice}", chain(error)),
        None => chain(error).to_string(),
    }
}

fn advice(error: &rustls::Error) -> Option<&'static str> {
    let rustls::Error::InvalidCertificate(error) = error else { return None };

    match error {
        // A CA with the same name but another key causes a bad signature.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => Some(
            "the certificate is self-signed or from a CA that is not trusted; check the CA file, and that the \
             certificate's file includes any intermediate certificates",
        ),
        CertificateError::Other(other) => match other.0.downcast_ref::<webpki::Error>()? {
            webpki::Error::CaUsedAsEndEntity => Some(
                "the certificate is marked as a CA, which is OpenSSL's default for a self-signed one; create it with \
                 `-addext basicConstraints=CA:false`, or use `kubemq tls create`",
            ),
            webpki::Error::UnsupportedCertVersion => Some(
                "the certificate is X.509 version 1 or 2, but version 3 is required; sign it with an extension such \
                 as subjectAltName (`openssl x509 -req -extfile FILE`), or use `kubemq tls create`",
            ),
            _ => None,
        },
        _ => None,
    }
}
