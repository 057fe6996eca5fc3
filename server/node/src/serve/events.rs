//! Serves stored events to a group member at another node. Its subscription is on this node, the leader.

use std::future::poll_fn;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use kubemq_gateway::{Caller, Gateway};
use kubemq_proto::kubemq::Subscribe;
use kubemq_replica::Unavailable;
use kubemq_replica::connection::Connection;
use kubemq_replica::dispatch::StoredEvent;
use kubemq_replica::links::outgoing::Outgoing;
use kubemq_replica::links::wire::{EventHeader, MemberCredit, MemberEvents, ServerMessage, decode_spans};
use kubemq_runtime::sync::mpsc;

/// How long a subscription stays open after the bucket has failed, because the member joins again as soon as it ends.
const BUCKET_RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Subscribes on behalf of the member and sends it events within its credit, until it leaves or the subscription ends.
pub(super) async fn serve(
    gateway: &Gateway,
    subscribe: &Subscribe,
    generation: u64,
    member: u64,
    mut grants: mpsc::UnboundedReceiver<MemberCredit>,
    sender: &Outgoing<ServerMessage>,
) {
    // The member's node has checked its permissions, and reports which events reached the client.
    let connection = Connection::with_explicit_confirmation();
    let caller = Caller { connection: connection.clone(), ..Caller::default() };
    let Some(mut subscription) =
        gateway.session(caller).stored_events().subscribe_for_peer(subscribe, generation).await
    else {
        return;
    };
    let written = subscription.write_progress();
    let mut credit = 0;
    let mut backoff: Option<BoxFuture<'static, ()>> = None;
    loop {
        let may_read = credit > 0 && backoff.is_none();
        let first = tokio::select! {
            biased;
            grant = grants.recv() => {
                let Some(MemberCredit { events, arrived, before, leaves, kept, .. }) = grant else {
                    connection.mark_lost();
                    return;
                };
                credit += events;
                if !before.is_empty() {
                    subscription.record_previously_taken(&decode_spans(&before));
                }
                written.record_written(arrived);
                if leaves {
                    subscription.keep_for_rejoin(kept);
                    return;
                }
                continue;
            }
            Some(()) = OptionFuture::from(backoff.as_mut()) => return,
            event = poll_fn(|cx| subscription.poll_event(cx)), if may_read => event,
        };
        if matches!(first, Err(Unavailable::Offloaded(_))) {
            backoff = Some(gateway.runtime().clock.sleep(BUCKET_RETRY_BACKOFF));
            continue;
        }

        let Ok(first) = first else { return };
        let mut events = vec![first];
        while (events.len() as u64) < credit
            && let Some(Ok(event)) = poll_fn(|cx| subscription.poll_event(cx)).now_or_never()
        {
            events.push(event);
        }
        credit -= events.len() as u64;

        let clock = gateway.time().wall_clock();
        let header = |event: &StoredEvent| EventHeader {
            sequence: event.sequence,
            time: event.time,
            wall_time: clock.past(event.time),
        };
        let headers = events.iter().map(header).collect();
        let payloads = events.into_iter().map(|event| event.event.unwrap_or_default()).collect();
        sender.send_with(ServerMessage::Events(MemberEvents { member, headers }), payloads);
    }
}
