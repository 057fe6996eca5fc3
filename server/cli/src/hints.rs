//! Tells the user why a command may receive nothing.

use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_proto::validate::wildcard_hint;
use kubemq_schema::spelling;

use crate::channels::{self, Postponed, used_names};
use crate::output::{self, Failure};
use crate::session::Session;

/// How long a command waits for the lists of channels that a hint needs.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Warns if a pattern has another broker's wildcard.
pub(crate) fn check_wildcards(pattern: &str) {
    if let Some(hint) = wildcard_hint(pattern) {
        output::note(format_args!("warning: '{pattern}' may match nothing: {hint}"));
    }
}

/// Prints the likely reason, if there is one. `if_used` is the hint for a channel that has had messages. With JSON
/// output the broker is not asked, because a script may poll an empty queue often.
pub(crate) async fn explain(session: &Session, kind: Kind, channel: &str, if_used: Option<&str>) {
    if !kind.is_stored() {
        check_wildcards(channel);
    }
    if !session.is_table_output() || channel.contains(['*', '>']) {
        return;
    }

    let lookup = Box::pin(find(session, kind, channel, if_used));
    if let Ok(Ok(Some(hint))) = session.runtime.clock.timeout(LOOKUP_TIMEOUT, lookup).await {
        output::note(format_args!("hint: {hint}"));
    }
}

async fn find(session: &Session, kind: Kind, channel: &str, if_used: Option<&str>) -> Result<Option<String>, Failure> {
    if is_used(session, kind, channel).await? {
        return if kind == Kind::Queue { of_queue(session, channel).await } else { Ok(if_used.map(str::to_owned)) };
    }
    if kind.is_stored() && wildcard_hint(channel).is_some() {
        return Ok(Some(format!(
            "'{channel}' is the name of one channel, because {} cannot have wildcards",
            kind.name()
        )));
    }

    for other in Kind::NATIVE.into_iter().filter(|other| *other != kind) {
        if is_used(session, other, channel).await? {
            return Ok(Some(format!(
                "'{channel}' has had messages of another kind; try `kubemq {} receive`",
                other.name()
            )));
        }
    }

    let names = used_names(session, kind, "").await?;
    let near = spelling::mistyped(channel, names.iter().map(String::as_str));
    Ok(near.map(|near| format!("'{channel}' has had no messages; did you mean '{near}'?")))
}

async fn is_used(session: &Session, kind: Kind, channel: &str) -> Result<bool, Failure> {
    Ok(used_names(session, kind, channel).await?.iter().any(|name| name == channel))
}

async fn of_queue(session: &Session, queue: &str) -> Result<Option<String>, Failure> {
    let all = channels::postponed(session, queue).await?;

    let state = match all.get(queue) {
        Some(Postponed { is_paused: true, .. }) => "is paused",
        Some(Postponed { limited: 1.., .. }) => "has messages that a limit, a wait or a paused key holds back",
        Some(Postponed { in_flight: Some(1..), .. }) => "has messages that other consumers hold",
        Some(Postponed { backing_off: 1.., .. }) => "has messages that wait for their next attempt",
        Some(Postponed { delayed: 1.., .. }) => "has delayed messages that are not due yet",
        _ => return Ok(None),
    };
    Ok(Some(format!("'{queue}' {state}; see `kubemq queues list`")))
}
