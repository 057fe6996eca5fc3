//! Rounds of resets. In each, a new subscriber reads slowly while the operator moves its offset back. From then on, the
//! offset may cover only events that were delivered again.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::{Kind, Name, Operation, Start, SubscriberKey};
use kubemq_formats::{Message, Subscriber};
use kubemq_gateway::audit::AuditRecord;
use kubemq_management::offsets::{self, ResetTo, SubscriberName};
use kubemq_proto::subscribe::Position;
use parking_lot::Mutex;

use super::super::clients::{CLIENT, Client};
use super::resumes::resume_repeatedly;
use super::{CALL_TIMEOUT, Scenario, count_records};
use crate::run::PlantedBug;

const CHANNEL: &str = "history";
const EVENTS: u64 = 400;
/// How long a member takes for one event. It never reaches the end of the channel within a round.
const EVENT_INTERVAL: Duration = Duration::from_millis(20);

/// What happened in one round.
pub(super) struct Round {
    subscriber: SubscriberName,
    /// Whether the reset was confirmed.
    is_reset: bool,
    /// Whether the offset could be read after the reset.
    pub(super) is_checked: bool,
}

/// For each event, when the latest subscription that received it started.
type Received = Arc<Mutex<BTreeMap<u64, u64>>>;

/// Stores the events, before there are faults.
pub(super) async fn fill(scenario: &Scenario) -> Result<(), String> {
    let event = Message { client: CLIENT.into(), channel: CHANNEL.into(), body: "x".into(), ..Message::default() };
    let storing = scenario.read(|session, _| async move {
        let stored = join_all((0..EVENTS).map(|_| session.events().store_event(event.clone()))).await;
        Ok(stored.into_iter().try_for_each(|stored| stored?.result.map(drop))?)
    });
    storing.await
}

/// Runs rounds until the time is up, beside a subscriber that is never reset.
pub(super) async fn run_rounds(client: Client) -> Vec<Round> {
    join(Box::pin(reset_repeatedly(&client)), Box::pin(resume_repeatedly(&client, CHANNEL))).await.0
}

async fn reset_repeatedly(client: &Client) -> Vec<Round> {
    let mut rounds = Vec::new();
    while client.is_running() {
        let subscriber = SubscriberName { is_group: client.rng.below(3) > 0, name: format!("round-{}", rounds.len()) };
        let (received, is_over) = (Received::default(), AtomicBool::new(false));
        let members = (0..1 + u64::from(subscriber.is_group)).map(|_| read(client, &subscriber, &received, &is_over));
        let operate = async {
            let round = reset_and_check(client, subscriber.clone(), &received).await;
            is_over.store(true, Ordering::Relaxed);
            round
        };
        rounds.push(join(Box::pin(operate), join_all(members)).await.0);
    }
    rounds
}

/// Subscribes at one node after another until the round is over.
async fn read(client: &Client, name: &SubscriberName, received: &Received, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        let group = if name.is_group { name.name.clone() } else { String::new() };
        let subscriber = Subscriber { client: name.name.clone(), channel: CHANNEL.to_owned(), group };
        let (received, world) = (Arc::clone(received), client.scenario.cluster.world().clone());
        let lifetime = Duration::from_millis(200 + client.rng.below(2_000));
        let reading = client.scenario.manage(client.node(), |session, _| async move {
            let mut subscription = session.stored_events().subscribe_stored(&subscriber, Position::First).await.ok()?;
            let (clock, started_at, deadline) = (&session.runtime().clock, world.now(), session.after(lifetime));
            while clock.now() < deadline {
                let event = clock.timeout_at(deadline, poll_fn(|cx| subscription.poll_next(cx))).await.ok()?.ok()?;
                let sequence = event.into_event().ok()?.sequence;
                received.lock().entry(sequence).and_modify(|at| *at = started_at.max(*at)).or_insert(started_at);
                clock.sleep(EVENT_INTERVAL).await;
            }
            Some(())
        });
        reading.await;
        client.sleep_up_to(200).await;
    }
}

async fn reset_and_check(client: &Client, subscriber: SubscriberName, received: &Received) -> Round {
    let (scenario, world) = (&client.scenario, client.scenario.cluster.world());
    let mut round = Round { subscriber: subscriber.clone(), is_reset: false, is_checked: false };
    world.sleep(Duration::from_millis(500 + client.rng.below(1_500))).await;
    let (requested_at, to) = (world.now(), 1 + client.rng.below(10));
    round.is_reset = if scenario.planted_bug == PlantedBug::UnrecordedReset {
        let reset = |channel, subscriber| Operation::ResetCursor { channel, subscriber, to: Some(Start::First) };
        submit_planted(client, &subscriber, reset).await
    } else {
        let reset = scenario.manage(client.node(), |session, _| async move {
            offsets::reset(&session, CHANNEL, &subscriber, ResetTo::Sequence(to), false).await
        });
        matches!(reset.await, Some(Ok(_)))
    };
    if !round.is_reset {
        return round;
    }
    if scenario.planted_bug == PlantedBug::LateCommit {
        let (after, generation) = (received.lock().keys().next_back().copied().unwrap_or(0), u64::MAX);
        let commit = move |channel, subscriber| Operation::MoveCursor {
            channel,
            subscriber,
            after,
            events: 0,
            bytes: 0,
            generation,
        };
        submit_planted(client, &round.subscriber, commit).await;
    }
    for _ in 0..4 {
        client.sleep_up_to(700).await;
        let list = scenario
            .manage(client.node(), |session, _| async move { offsets::list(&session, CHANNEL, "", None, 1000).await });
        let Some(page) = list.await.and_then(Result::ok).filter(|page| !page.is_stale) else { continue };
        let offset =
            page.items.iter().find(|(name, ..)| *name == round.subscriber).map(|(_, offset, _)| offset.sequence);
        let is_skipped =
            |sequence: &u64| received.lock().get(sequence).is_none_or(|started_at| *started_at < requested_at);
        match offset.map(|offset| (offset, (to..=offset).find(is_skipped))) {
            Some((_, None)) => round.is_checked = true,
            Some((offset, Some(skipped))) => world.fail(format!(
                "the offset of {:?} is {offset} after a reset to {to}, but event {skipped} was not delivered again",
                round.subscriber
            )),
            None => world.fail(format!("{:?} has lost its offset", round.subscriber)),
        }
    }
    round
}

/// Commits the operation of a planted bug. Returns whether that was confirmed.
async fn submit_planted(
    client: &Client,
    subscriber: &SubscriberName,
    operation: impl FnOnce(kubemq_broker::ChannelId, SubscriberKey) -> Operation + Send + 'static,
) -> bool {
    let Ok(name) = Name::new(&subscriber.name) else { return false };
    let key = if subscriber.is_group { SubscriberKey::group(&name) } else { SubscriberKey::client(&name) };
    let submitted = client.scenario.cluster.call(client.node(), CALL_TIMEOUT, |running| async move {
        let replica = running.node.replica();
        let channel = replica.shared_state().read(|state| Some(state.channel(Kind::EventsStore, CHANNEL)?.id()))?;
        replica.proposer().submit(vec![operation(channel, key).to_bytes()]).await.ok()
    });
    matches!(submitted.await.flatten().as_deref(), Some([kubemq_broker::Outcome::Advanced { .. }]))
}

impl Round {
    /// Checks that a confirmed reset has one audit record, and any other at most one.
    pub(super) fn check_records(&self, trail: &[AuditRecord]) -> Result<(), String> {
        match count_records(trail, "subscriber.reset", &self.subscriber.name) {
            1 => Ok(()),
            0 if !self.is_reset => Ok(()),
            records => Err(format!("the reset of {:?} has {records} audit records", self.subscriber)),
        }
    }
}
