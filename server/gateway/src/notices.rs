//! Logs, at a bounded rate, what clients are likely to miss: many ignore the result of a send, and none learns that its
//! start position was ignored or that a list was cut.

use std::collections::BTreeSet;
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_formats::Subscriber;
use kubemq_proto::validate::{MAX_NAME_BYTES, wildcard_hint};
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

use super::Error;
use super::incidents::Incidents;

/// The min time between two log lines on the same subject.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How many subscribers are remembered as having resumed. Beyond it, all are forgotten and may be logged again.
const MAX_RESUMED_SUBSCRIBERS: usize = 4096;

/// The notices of one gateway.
pub struct Notices {
    clock: Clock,
    /// The channels in which this node has recently rejected or lost messages.
    pub incidents: Incidents,
    /// Each subject with the time of its last line, and the number of occurrences since.
    subjects: Mutex<Vec<(Subject, Instant, u64)>>,
    /// The channel, group and client of each subscriber that was logged as resuming.
    resumed: Mutex<BTreeSet<[String; 3]>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    RejectedSend(Discriminant<Error>),
    CutList,
    ForeignWildcard,
}

/// What is known about a rejected message. Parts that are no longer at hand are empty.
#[derive(Default)]
pub struct Rejected<'a> {
    /// Its channel.
    pub channel: &'a str,
    /// The client id of its sender.
    pub client: &'a str,
    /// Its id.
    pub id: &'a str,
}

impl Notices {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, incidents: Incidents::default(), subjects: Mutex::default(), resumed: Mutex::default() }
    }

    /// Logs a rejected send. `count` in the line includes those that were not logged since the previous line.
    pub fn rejected_send(&self, kind: Kind, message: &Rejected<'_>, error: &Error) {
        let setting = match error {
            // Denials have their own log line, and these messages may have been stored.
            Error::AccessDenied | Error::MissingRight(..) | Error::Unconfirmed => return,
            Error::Expiration => Some("queue.maxExpirationSeconds"),
            Error::Delay => Some("queue.maxDelaySeconds"),
            Error::ReceiveCount => Some("queue.maxReceiveCount"),
            Error::MessageTooLarge => Some("grpc.bodyLimit"),
            Error::TooManyChannels => Some("store.maxQueues"),
            Error::IndexFull => Some("limits.index"),
            Error::TooManyKeys => Some("limits.keys"),
            _ => None,
        };
        // A missing leader is reported as such, and a lost race for a message is no fault.
        if !matches!(error, Error::Unavailable(_) | Error::AlreadySettled) {
            self.incidents.record_rejection(kind, message.channel, error, self.clock.now());
        }
        let Some(count) = self.count_to_log(Subject::RejectedSend(discriminant(error))) else { return };
        let [channel, client, message_id] = [message.channel, message.client, message.id].map(shortened);
        tracing::warn!(pattern = kind.name(), channel, client, message_id, setting, count, %error, "rejected a send");
    }

    /// Logs a subscription that has another broker's wildcard.
    pub(super) fn check_wildcards(&self, subscriber: &Subscriber) {
        let Some(hint) = wildcard_hint(&subscriber.channel) else { return };
        let Some(count) = self.count_to_log(Subject::ForeignWildcard) else { return };

        let channel = shortened(&subscriber.channel);
        let client = shortened(&subscriber.client);
        tracing::warn!(channel, client, count, "a subscription may receive nothing: {hint}");
    }

    /// Logs that a list of channels did not fit into its response.
    pub(crate) fn cut_list(&self, channels: usize, listed: usize) {
        if self.count_to_log(Subject::CutList).is_some() {
            tracing::info!(channels, listed, "cut a channel list to the client's response size limit; use a filter");
        }
    }

    /// Logs, once for each subscriber, that it resumes at its saved offset.
    pub(super) fn resumed(&self, Subscriber { client, channel, group, .. }: &Subscriber, offset: u64) {
        let mut resumed = self.resumed.lock();
        let key = [channel.clone(), group.clone(), if group.is_empty() { client.clone() } else { String::new() }];
        if resumed.contains(&key) {
            return;
        }
        if resumed.len() >= MAX_RESUMED_SUBSCRIBERS {
            resumed.clear();
        }
        resumed.insert(key);
        drop(resumed);
        tracing::info!(
            channel,
            client,
            group,
            offset,
            "the subscriber resumes at its saved offset, and its start position is ignored; to replay, use a new \
             client id or group"
        );
    }

    /// Records an occurrence. If a line is due, returns the number of occurrences since the last one.
    fn count_to_log(&self, subject: Subject) -> Option<u64> {
        let mut subjects = self.subjects.lock();
        let now = self.clock.now();
        let Some((_, logged_at, count)) = subjects.iter_mut().find(|(other, ..)| *other == subject) else {
            subjects.push((subject, now, 0));
            return Some(1);
        };
        *count += 1;
        (now.since(*logged_at) >= LOG_INTERVAL).then(|| {
            *logged_at = now;
            std::mem::take(count)
        })
    }
}

/// Returns the start of a name that has not been validated, or `None` if it is empty.
fn shortened(name: &str) -> Option<&str> {
    Some(&name[..name.floor_char_boundary(MAX_NAME_BYTES)]).filter(|name| !name.is_empty())
}
