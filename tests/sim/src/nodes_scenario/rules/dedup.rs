//! De-duplication: clients repeat every unknown outcome through another node, and each key is stored exactly once per
//! window. Acks do not end a window.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_broker::Kind;
use kubemq_management::browse::Browse;
use kubemq_management::scan::Start;
use serde_json::json;

use super::super::clients::Client;
use super::Workload;
use super::channel::{Channel, Consumer, Draft};
use super::history::{History, SendOutcome};
use super::stage::Stage;
use crate::run::PlantedBug;

/// The channels with their windows in milliseconds. One ends many times in a run, and the other never.
const WINDOWS: [(&str, u64); 2] = [("dedup.short", 1_500), ("dedup.long", 3_600_000)];
/// How many times a client tries to get an acknowledgment for one key.
const MAX_ATTEMPTS: usize = 20;

pub(super) const WORKLOAD: Workload = Workload {
    name: "dedup",
    rules: |bug| {
        let rule = |kind: &str, (pattern, window): (&str, u64)| {
            let window = match bug {
                PlantedBug::Named("short-window") => 500,
                PlantedBug::Named("long-window") => 2 * window,
                _ => window,
            };
            json!({"kind": kind, "pattern": pattern, "dedupBy": "tags.key", "dedupWindow": format!("{window}ms")})
        };
        ["queues", "events_store"].into_iter().flat_map(|kind| WINDOWS.map(|window| rule(kind, window))).collect()
    },
    planted_bugs: &[("short-window", "twice in one window"), ("long-window", "no message in its window")],
    run: |stage| Box::pin(run(stage)),
};

const CONSUMER: Consumer = Consumer { wait: Duration::from_millis(500), ..Consumer::DRAIN };

async fn run(stage: Stage) -> Result<String, String> {
    let chooser = stage.client("dedup", 0);
    let (kind, (name, window)) = ([Kind::Queue, Kind::EventsStore][chooser.below(2)], WINDOWS[chooser.below(2)]);
    let channel = Channel::new(&stage, kind, name);
    let producers = join_all([0, 1, 2].map(|number| produce(&channel, stage.client("dedup producer", number))));
    let stored: BTreeMap<usize, u64> = if kind == Kind::Queue {
        join(producers, channel.consume(stage.client("dedup consumer", 0), CONSUMER)).await;
        channel.finish(Consumer::DRAIN).await?;
        channel.history().deliveries.iter().map(|delivery| (delivery.id, delivery.stored_at)).collect()
    } else {
        producers.await;
        stage.calm().await?;
        stored_events(&channel).await?
    };
    let history = channel.history();
    check(&history, &stored, window * 1_000_000)?;
    let (duplicates, unknown) = (history.count(SendOutcome::Duplicate), history.count(SendOutcome::Unknown));
    Ok(format!("{} stored, {duplicates} duplicates, {unknown} unknown", stored.len()))
}

/// Sends keys from a range that moves slowly, so that the clients repeat each other's within and after the window.
async fn produce(channel: &Channel, client: Client) {
    let nodes = client.scenario.cluster.nodes().len();
    while client.is_running() {
        let draft = Draft { key: channel.stage.now() / 250_000_000 + client.rng.below(16), ..Draft::default() };
        let first = client.node();
        for attempt in 0..MAX_ATTEMPTS {
            let (_, outcome) = channel.send((first + attempt - 1) % nodes + 1, draft).await;
            if matches!(outcome, SendOutcome::Stored | SendOutcome::Duplicate) {
                break;
            }
            client.sleep_up_to(200).await;
        }
        client.sleep_up_to(400).await;
    }
}

/// Returns the id of each stored event with the cluster time at which it was stored.
async fn stored_events(channel: &Channel) -> Result<BTreeMap<usize, u64>, String> {
    let (scenario, name) = (&channel.stage.scenario, channel.name);
    let leader = scenario.leader().await?;
    let Some(id) = channel.inspect(leader, kubemq_broker::Channel::id) else { return Ok(BTreeMap::new()) };
    let reading = scenario.run_client(leader, Duration::from_secs(30), |context| async move {
        let (node, mut browse, mut stored) = (&context.running.node, Browse::default(), BTreeMap::new());
        loop {
            let page = context
                .running
                .management
                .browser
                .search(&node.session(), Kind::EventsStore, name, &browse)
                .await
                .ok()?;
            for event in page.items {
                let time = node.gateway().state().index().stored_at(id, event.stored.sequence?).await.ok()??;
                stored.insert(event.stored.message.id.parse::<usize>().ok()?, time);
            }
            let Some(next) = page.next else { return Some(stored) };
            browse.start = Start::Position(next);
        }
    });
    reading.await.flatten().ok_or_else(|| format!("the events of {name} cannot be read"))
}

/// Compares the sends with the cluster times at which their messages were `stored`.
fn check(history: &History, stored: &BTreeMap<usize, u64>, window: u64) -> Result<(), String> {
    for (id, sent) in history.sends.iter().enumerate() {
        let others = stored.iter().filter(|(other, _)| **other != id && history.sends[**other].key == sent.key);
        let mut others = others.map(|(other, time)| (history.sends[*other], *time));
        let problem = match (sent.outcome, stored.get(&id)) {
            (SendOutcome::KeyFull, _) => Some("is rejected by a bound that its key does not have"),
            (SendOutcome::Stored, None) => Some("is lost"),
            (SendOutcome::Rejected | SendOutcome::Duplicate, Some(_)) => Some("is stored against its response"),
            (_, Some(time)) => others
                .any(|(_, other)| other.abs_diff(*time) < window)
                .then_some("has a key that is stored twice in one window"),
            (SendOutcome::Duplicate, None) => {
                let is_covered =
                    others.any(|(other, time)| other.started <= sent.ended && sent.applied_time < time + window);
                (!is_covered).then_some("is a duplicate of no message in its window")
            }
            (SendOutcome::Rejected | SendOutcome::Unknown, None) => None,
        };
        if let Some(problem) = problem {
            return Err(format!("message {id} {problem}: {sent:?}"));
        }
    }
    Ok(())
}
