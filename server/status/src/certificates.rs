//! When the certificates that a node uses expire.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kubemq_runtime::UnixNanos;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How long before its expiry a certificate is reported.
const WARNING_PERIOD: Duration = Duration::from_secs(14 * 24 * 3600);

/// When one certificate expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateExpiry {
    /// What the certificate is used for: `server`, `client_ca`, `peer` or `peer_ca`.
    pub name: String,
    /// The end of its validity, in seconds since the Unix epoch.
    pub expires_at: u64,
}

impl CertificateExpiry {
    /// Returns whether the certificate is no longer valid at `now`.
    #[must_use]
    pub fn has_expired(&self, now: UnixNanos) -> bool {
        Duration::from_nanos(now.0).as_secs() > self.expires_at
    }

    /// Returns whether the certificate has expired, or expires within two weeks.
    #[must_use]
    pub fn needs_renewal(&self, now: UnixNanos) -> bool {
        self.has_expired(now + WARNING_PERIOD)
    }

    /// Returns a clause such as "the `server` certificate expires at 2031-01-05T10:00:00Z".
    #[must_use]
    pub fn describe(&self, now: UnixNanos) -> String {
        let seconds = i64::try_from(self.expires_at).unwrap_or(i64::MAX);
        let time = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
        let verb = if self.has_expired(now) { "expired" } else { "expires" };
        format!("the `{}` certificate {verb} at {time}", self.name)
    }
}

/// The expiry of each certificate that is in use. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct CertificateExpiries(Arc<Mutex<Vec<CertificateExpiry>>>);

impl CertificateExpiries {
    /// Records a certificate that was loaded, in place of the earlier one of this name.
    pub fn set(&self, name: &str, expires_at: u64) {
        let mut all = self.0.lock();
        all.retain(|expiry| expiry.name != name);
        all.push(CertificateExpiry { name: name.to_owned(), expires_at });
    }

    /// Returns all of them.
    #[must_use]
    pub fn all(&self) -> Vec<CertificateExpiry> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_needs_renewal_two_weeks_before_it_expires() {
        let day = |day: u64| UnixNanos(0) + Duration::from_secs(day * 24 * 3600);
        let expiry = CertificateExpiry { name: "peer".to_owned(), expires_at: 30 * 24 * 3600 };
        assert!(!expiry.needs_renewal(day(15)));
        assert!(expiry.needs_renewal(day(17)));
        assert_eq!(expiry.describe(day(17)), "the `peer` certificate expires at 1970-01-31T00:00:00Z");
        assert_eq!(expiry.describe(day(31)), "the `peer` certificate expired at 1970-01-31T00:00:00Z");
    }
}
