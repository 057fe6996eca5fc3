//! Reads this node's copy of the replicated state.

use std::time::Duration;

use kubemq_broker::{AUDIT_ID, ChannelId, Documents, Feature, Kind};
use kubemq_gateway::{AsOf, Error, Gateway, Session};
use kubemq_schema::spelling;

use crate::error::ManagementError;

/// How long a view waits for a read barrier before it counts as stale.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// How many channels are compared with a name that may be mistyped.
const MAX_COMPARED_CHANNELS: usize = 1000;

/// Waits briefly until this node's state has every acknowledged write. Returns whether it does.
pub async fn catch_up(gateway: &Gateway) -> bool {
    let leadership = gateway.leadership();
    let clock = &gateway.runtime().clock;
    let timeout = gateway.time().stretch(BARRIER_TIMEOUT);
    leadership.is_serving() && matches!(clock.timeout(timeout, leadership.barrier()).await, Ok(Ok(())))
}

/// Waits until this node's state has every acknowledged write, and checks that the cluster supports `feature`.
///
/// # Errors
///
/// If it does not, or there is no leader.
pub async fn require_feature(session: &Session, feature: Feature) -> Result<(), ManagementError> {
    let is_supported = session.gateway().state().read(|state| state.documents().supports(feature)).await?;
    if is_supported { Ok(()) } else { Err(ManagementError::NeedsLevel(feature.level())) }
}

/// Returns the documents as of the last applied entry.
pub(crate) fn applied_documents(gateway: &Gateway) -> Documents {
    gateway.state().read_local(|state| state.documents().clone())
}

/// Returns the id of a channel. Only an admin finds the audit trail.
pub(crate) fn channel_id(session: &Session, kind: Kind, name: &str) -> Result<ChannelId, ManagementError> {
    Ok(channel_as_of(session, kind, name, None)?.channel)
}

/// Returns a channel as it is now. With `seen`, it must be the one that the caller saw.
pub(crate) fn channel_as_of(
    session: &Session,
    kind: Kind,
    name: &str,
    seen: Option<AsOf>,
) -> Result<AsOf, ManagementError> {
    let now = session.gateway().state().read_local(|state| Some(AsOf::now(state, state.channel(kind, name)?)));
    if now.is_some_and(|now| now.channel == AUDIT_ID) {
        session.require_admin()?;
    }

    match (now, seen) {
        (_, Some(seen)) if now.is_none_or(|now| now.channel != seen.channel) => Err(Error::ChannelReplaced.into()),
        (Some(now), _) => Ok(now),
        (None, _) => Err(unknown_channel(session, kind, name)),
    }
}

/// Returns the error for a channel that does not exist. It names one that the caller may see and may have meant.
pub(crate) fn unknown_channel(session: &Session, kind: Kind, name: &str) -> ManagementError {
    let state = session.gateway().state();
    let error = ManagementError::no_channel(kind, name);
    let suggest =
        |kind: Kind, name: &str| ManagementError::NotFound(format!("{error}; did you mean {}/{name}?", kind.name()));

    for other in Kind::ALL.into_iter().filter(|other| *other != kind && session.may_see(*other, name)) {
        if state.read_local(|state| state.channel(other, name).is_some()) {
            return suggest(other, name);
        }
    }

    let names: Vec<String> = state.read_local(|state| {
        state.channels(kind).take(MAX_COMPARED_CHANNELS).map(|channel| channel.name().to_string()).collect()
    });
    match spelling::mistyped(name, names.iter().map(String::as_str).filter(|other| session.may_see(kind, other))) {
        Some(near) => suggest(kind, near),
        None => error,
    }
}

/// Returns the number of partitions of the topic that a channel is or belongs to. Any other channel has one.
#[must_use]
pub fn partition_count(session: &Session, kind: Kind, name: &str) -> u16 {
    let state_reader = session.gateway().state();
    let topic = state_reader.topic_of(name);
    let count = state_reader.read_local(|state| Some(state.kafka().topic(topic)?.kafka().partition_count()));

    count.filter(|_| kind == Kind::EventsStore).unwrap_or(1)
}
