//! A subscriber that behaves like an SDK: it discards its buffered events with each connection, and asks for the
//! sequence after the last one that it handled. It may get events again, but must never find a gap.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_formats::Subscriber;
use kubemq_proto::subscribe::Position;

use super::super::clients::Client;

/// How many events one subscription receives.
const BUFFERED_EVENTS: u64 = 20;

/// Subscribes at one node after another until the time is up. The channel must retain all its events.
pub(super) async fn resume_repeatedly(client: &Client, channel: &str) {
    let last_handled = Arc::new(AtomicU64::new(0));

    while client.is_running() {
        let subscriber = Subscriber { client: "sdk".to_owned(), channel: channel.to_owned(), group: String::new() };
        let last_handled = Arc::clone(&last_handled);
        let world = client.scenario.cluster.world().clone();
        let lifetime = Duration::from_millis(200 + client.rng.below(2_000));
        // With 0, the next subscription asks for the same sequence.
        let progress = client.rng.below(3);

        let reading = client.scenario.manage(client.node(), |session, _| async move {
            let handled = last_handled.load(Ordering::Relaxed);
            let position = if handled == 0 { Position::First } else { Position::Sequence(handled + 1) };
            let mut events =
                session.stored_events().subscribe_stored(&subscriber, position).await.ok()?.limit_to(BUFFERED_EVENTS);
            let clock = &session.runtime().clock;
            let deadline = session.after(lifetime);

            let event = clock.timeout_at(deadline, poll_fn(|cx| events.poll_next(cx))).await.ok()?.ok()?;
            let first = event.into_event().ok()?.sequence;
            if handled > 0 && first > handled + 1 {
                world.fail(format!("a subscriber that resumed after event {handled} was sent event {first} first"));
            }

            while let Ok(Ok(event)) = clock.timeout_at(deadline, poll_fn(|cx| events.poll_next(cx))).await {
                let sequence = event.into_event().ok()?.sequence;
                last_handled.fetch_max(sequence.min(handled + progress), Ordering::Relaxed);
            }
            Some(())
        });
        reading.await;

        client.sleep_up_to(200).await;
    }
}
