//! Counts the dead letters of a queue by origin and cause.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kubemq_broker::Kind;
use kubemq_gateway::{AsOf, Session};

use super::{Browse, Browser, readable};
use crate::audit::AuditEvent;
use crate::error::ManagementError;
use crate::scan::{ScanPage, StoredMessage, reason};

/// The max number of causes that one call returns.
pub const MAX_CAUSES: usize = 100;
/// The max number of causes that one call tells apart.
const MAX_COUNTED_CAUSES: usize = 10_000;

/// The dead letters that have the same origin and cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The queue that they came from, if it is one.
    pub origin: Option<String>,
    /// Their reason without its ids and numbers, or `None` for messages that are not dead letters.
    pub cause: Option<String>,
    /// How many they are.
    pub count: u64,
    /// When the newest of them was stored, in nanoseconds since the Unix epoch.
    pub last_at: u64,
}

/// The result of one call.
#[derive(Debug)]
pub struct CausePage {
    /// The most common causes, in descending order.
    pub page: ScanPage<Cause>,
    /// The number of matches, including those of rarer causes.
    pub matched: u64,
}

#[derive(Default)]
struct Tally {
    causes: BTreeMap<(Option<String>, Option<String>), Cause>,
    matched: u64,
}

impl Tally {
    fn add(&mut self, stored: StoredMessage) {
        self.matched += 1;
        let key = (stored.origin_queue, stored.dead_letter.map(|letter| reason::cause(&letter.reason)));
        if self.causes.len() >= MAX_COUNTED_CAUSES && !self.causes.contains_key(&key) {
            return;
        }
        let cause = self.causes.entry(key).or_insert_with_key(|(origin, cause)| Cause {
            origin: origin.clone(),
            cause: cause.clone(),
            count: 0,
            last_at: 0,
        });
        cause.count += 1;
        cause.last_at = cause.last_at.max(stored.stored_at);
    }

    fn most_common(self) -> Vec<Cause> {
        let mut causes: Vec<Cause> = self.causes.into_values().collect();
        causes.sort_by_key(|cause| Reverse(cause.count));
        causes.truncate(MAX_CAUSES);
        causes
    }
}

impl Browser {
    /// Counts the matches of a search by origin and cause. Its `limit` does not apply.
    ///
    /// # Errors
    ///
    /// As [`Browser::search`].
    pub async fn causes(
        &self,
        session: &Session,
        kind: Kind,
        name: &str,
        browse: &Browse,
    ) -> Result<CausePage, ManagementError> {
        let (AsOf { channel, .. }, is_stale) = readable(session, kind, name, browse.as_of).await?;
        if kind != Kind::Queue {
            return Err(ManagementError::invalid("kind", "only `queues` hold dead letters"));
        }
        let selector = browse.selector()?;
        let mut tally = Tally::default();
        let count = |stored| {
            if selector.matches(&stored) {
                tally.add(stored);
            }
            None::<Cause>
        };
        let page = self.scanner.scan(session.gateway(), name, browse.scan(kind, channel), count).await?;
        if page.scanned > 0 {
            self.audit_read(session, browse.described(AuditEvent::on_channel("channel.browse", kind, name))).await;
        }
        let matched = tally.matched;
        Ok(CausePage { page: ScanPage { items: tally.most_common(), is_stale, ..page }, matched })
    }
}

#[cfg(test)]
mod tests {
    use kubemq_gateway::send::DeadLetter;

    use super::*;

    #[test]
    fn only_the_most_common_causes_are_returned() {
        let mut tally = Tally::default();
        for number in (0..=MAX_COUNTED_CAUSES).chain([7]) {
            let dead_letter = Some(DeadLetter::default());
            tally.add(StoredMessage { origin_queue: Some(number.to_string()), dead_letter, ..Default::default() });
        }
        assert_eq!(tally.causes.len(), MAX_COUNTED_CAUSES);
        assert_eq!(tally.matched, MAX_COUNTED_CAUSES as u64 + 2);
        let causes = tally.most_common();
        assert_eq!(causes.len(), MAX_CAUSES);
        assert_eq!((causes[0].origin.as_deref(), causes[0].count), (Some("7"), 2));
    }
}
