//! The system's CA certificates, shared by the clients that start at about the same time.
//!
//! Reading them blocks the thread. If each binding did so, a node with many bindings and little CPU would stall, lose
//! its lease, and start them all again without end.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

/// How long the certificates are reused. A new client then sees changes to the system's files.
const MAX_AGE: Duration = Duration::from_secs(60);

type Certificates = Arc<[CertificateDer<'static>]>;

/// Returns the system's certificates that can be used as a CA.
pub(crate) fn certificates() -> Certificates {
    static CACHE: Mutex<Cache> = Mutex::new(Cache(None));

    CACHE.lock().unwrap_or_else(PoisonError::into_inner).get(Instant::now())
}

/// The certificates, and when to read them again.
struct Cache(Option<(Certificates, Instant)>);

impl Cache {
    fn get(&mut self, now: Instant) -> Certificates {
        if let Some((certificates, expires_at)) = &self.0
            && now < *expires_at
        {
            return Arc::clone(certificates);
        }

        let mut found = rustls_native_certs::load_native_certs().certs;
        found.retain(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());

        let certificates = Certificates::from(found);
        self.0 = Some((Arc::clone(&certificates), now + MAX_AGE));
        certificates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_read_again_only_when_they_are_old() {
        let mut cache = Cache(None);
        let now = Instant::now();
        let first = cache.get(now);

        assert!(Arc::ptr_eq(&first, &cache.get(now + MAX_AGE / 2)));
        assert!(!Arc::ptr_eq(&first, &cache.get(now + MAX_AGE)));
    }
}
