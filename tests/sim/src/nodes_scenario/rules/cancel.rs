//! Named delayed messages: each is either delivered, or canceled or replaced, and never both.
//!
//! A round uses a key of its own. It sends a delayed message, may replace it, and may cancel it at about the time at
//! which it is due. It stops at the first unknown outcome, because that request could overtake the next.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::Kind;
use kubemq_gateway::Error;
use serde_json::json;

use super::super::clients::{CLIENT, Client};
use super::Workload;
use super::channel::{Channel, Consumer, Draft};
use super::history::{History, SendOutcome};
use super::stage::Stage;
use crate::run::PlantedBug;

const DELAY: Duration = Duration::from_secs(1);

pub(super) const WORKLOAD: Workload = Workload {
    name: "cancel",
    rules: |bug| {
        let tag = if bug == PlantedBug::Named("kept-predecessor") { "tags.unique" } else { "tags.key" };
        json!([{"kind": "queues", "pattern": "cancel", "delayKey": tag}])
    },
    planted_bugs: &[
        ("late-cancel", "was canceled and delivered"),
        ("unreported-cancel", "is lost"),
        ("kept-predecessor", "was replaced and delivered"),
    ],
    run: |stage| Box::pin(run(stage)),
};

/// What a client knows about a message whose send was confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Nothing removed it.
    Kept,
    Canceled,
    /// Its successor was confirmed at this time, and replaced it unless it was due by then.
    Superseded(u64),
    Unknown,
}

async fn run(stage: Stage) -> Result<String, String> {
    let queue = Channel::new(&stage, Kind::Queue, "cancel");
    let rounds = join_all([0, 1, 2, 3].map(|number| run_rounds(&queue, stage.client("cancel", number))));
    let consumer = Consumer { max: 1, wait: Duration::from_millis(500), ..Consumer::DRAIN };
    let (fates, ()) = join(rounds, queue.consume(stage.client("cancel consumer", 0), consumer)).await;
    let fates: BTreeMap<usize, Fate> = fates.into_iter().flatten().collect();
    queue.finish(Consumer::DRAIN).await?;
    let history = queue.history();
    fates.iter().try_for_each(|(id, fate)| check(&stage, &history, *id, *fate))?;
    history.check_none_lost(u32::MAX, |id| fates.get(&id) == Some(&Fate::Kept))?;
    let canceled = fates.values().filter(|fate| **fate == Fate::Canceled).count();
    Ok(format!("{canceled} of {} canceled", fates.len()))
}

async fn run_rounds(queue: &Channel, client: Client) -> BTreeMap<usize, Fate> {
    let (mut fates, mut key) = (BTreeMap::new(), client.number << 32);
    while client.is_running() {
        key += 1;
        run_round(queue, &client, key, &mut fates).await;
        client.sleep_up_to(100).await;
    }
    fates
}

async fn run_round(queue: &Channel, client: &Client, key: u64, fates: &mut BTreeMap<usize, Fate>) {
    let mut current = None;
    for _ in 0..=client.below(2) {
        let (id, outcome) = queue.send(client.node(), Draft { key, delay_seconds: 1, padding: 0 }).await;
        match outcome {
            SendOutcome::Stored => {
                fates.extend(current.replace(id).map(|previous| (previous, Fate::Superseded(queue.stage.now()))));
                fates.insert(id, Fate::Kept);
            }
            SendOutcome::Rejected | SendOutcome::KeyFull => {}
            SendOutcome::Unknown | SendOutcome::Duplicate => {
                return fates.extend(current.map(|id| (id, Fate::Unknown)));
            }
        }
        // Half of the next requests race with the release.
        let millis = if client.below(2) == 0 { client.rng.below(1_200) } else { 985 + client.rng.below(25) };
        client.scenario.cluster.world().sleep(Duration::from_millis(millis)).await;
    }
    let Some(id) = current.filter(|_| client.below(4) > 0) else { return };
    let (name, stage) = (queue.name, &queue.stage);
    let response = client.scenario.manage(client.node(), |session, _| async move {
        session.sender().cancel_delayed(CLIENT, name, &key.to_string()).await
    });
    let fate = match response.await {
        Some(Ok(_)) if stage.has_bug("late-cancel") => Fate::Canceled,
        Some(Ok(true)) if !stage.has_bug("unreported-cancel") => Fate::Canceled,
        Some(Ok(_)) => Fate::Kept,
        Some(Err(Error::Unavailable(_))) | None => Fate::Unknown,
        Some(Err(error)) => return client.scenario.check(Err(format!("a cancel failed: {error}"))),
    };
    fates.insert(id, fate);
}

fn check(stage: &Stage, history: &History, id: usize, fate: Fate) -> Result<(), String> {
    let (sent, Some(delivery)) = (history.sends[id], history.deliveries_of(id).next()) else { return Ok(()) };
    let not_before = |time: u64, problem: &str| {
        let elapsed = stage.check_elapsed(sent.started..=time, DELAY);
        elapsed.map_err(|early| format!("a message {problem} {early} ns before it was due: {sent:?}, {delivery:?}"))
    };
    match fate {
        Fate::Canceled => return Err(format!("a message was canceled and delivered: {sent:?}, {delivery:?}")),
        Fate::Superseded(at) => not_before(at, "was replaced and delivered, although its successor came")?,
        Fate::Kept | Fate::Unknown => {}
    }
    not_before(delivery.received, "was delivered")
}
