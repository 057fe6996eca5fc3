//! Messages circle between a queue and its dead-letter queue, in every way that exists. Both queues have rules that would
//! swallow, reject, drop or expire them if the wrong ones applied. None is lost, work always has its key, and a dead
//! letter always has its record.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, join4};
use kubemq_broker::{DeliveryOrder, Kind, Outcome, State};
use kubemq_formats::{Dequeued, Message};
use kubemq_gateway::Session;
use kubemq_gateway::receive::Take;
use kubemq_gateway::send::{DeadLetter, Origin};
use kubemq_gateway::settle::Held;
use kubemq_management::correct::{Correction, correct};
use kubemq_management::jobs::{self, JobAction, JobSpec};
use parking_lot::Mutex;
use serde_json::json;

use super::super::clients::{CLIENT, Client, ClientContext};
use super::contents::{Contents, message, watch_states};
use super::{Stage, Workload};

const WORK: &str = "returns-work";
const DEAD: &str = "returns-dead";
const KEYS: u64 = 16;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

const RETURN_AS_SEND: &str = "returns-return-as-send";
const DEAD_LETTER_AS_SEND: &str = "returns-dead-letter-as-send";

pub(super) const WORKLOAD: Workload = Workload {
    name: "returns",
    rules: |_| {
        json!([
            {"kind": "queues", "pattern": WORK, "dedupBy": "message_id", "dedupWindow": "1d", "orderBy": "tags.key",
             "maxMessages": 12, "maxReceiveCount": 2, "deadLetterQueue": DEAD},
            {"kind": "queues", "pattern": DEAD, "dedupBy": "message_id", "dedupWindow": "1d", "orderBy": "tags.key",
             "maxMessages": 1, "overflow": "drop_oldest", "maxReceiveCount": 1, "maxAge": "1s"},
        ])
    },
    planted_bugs: &[(RETURN_AS_SEND, "is lost"), (DEAD_LETTER_AS_SEND, "is not a recorded dead letter")],
    run: |stage| Box::pin(run(stage)),
};

/// What the clients did, by message id.
#[derive(Default)]
struct Ledger {
    /// The sends that were confirmed.
    sent: BTreeSet<String>,
    /// The messages that a worker has processed, and so may have acknowledged.
    processed: BTreeSet<String>,
    /// The messages that a binding has dead-lettered. It acknowledges them in a second step, so they may exist twice.
    copied: BTreeSet<String>,
    returns: u64,
}

async fn run(stage: Stage) -> Result<String, String> {
    let ledger = Arc::<Mutex<Ledger>>::default();
    let workers = (0..4).map(|number| repeat(&stage, stage.client("returns worker", number), &ledger, WORK));
    let operators = (0..2).map(|number| repeat(&stage, stage.client("returns operator", number), &ledger, DEAD));
    let clients = join4(
        Box::pin(produce(stage.client("returns producer", 0), &ledger)),
        join_all(workers),
        join_all(operators),
        Box::pin(watch_states(stage.client("returns watcher", 0), check_state)),
    );
    clients.await;
    stage.calm().await?;
    stage.scenario.read_each_state(check_state).into_iter().collect::<Result<(), String>>()?;
    // A redrive may still run, so its source is emptied first.
    let mut remaining = Contents::of(DEAD).drain(&stage.scenario).await?;
    remaining.extend(Contents::of(WORK).drain(&stage.scenario).await?);
    let ledger = ledger.lock();
    let mut existing = BTreeSet::new();
    if let Some(id) = remaining.iter().find(|id| !existing.insert(*id) && !ledger.copied.contains(*id)) {
        return Err(format!("{id} exists twice"));
    }
    if let Some(id) = ledger.sent.iter().find(|id| !existing.contains(id) && !ledger.processed.contains(*id)) {
        return Err(format!("{id} is lost"));
    }
    Ok(format!(
        "{} sent, {} returns, {} dead letters of bindings",
        ledger.sent.len(),
        ledger.returns,
        ledger.copied.len()
    ))
}

async fn produce(client: Client, ledger: &Mutex<Ledger>) {
    for number in (0_u64..).take_while(|_| client.is_running()) {
        let tags = [("key".to_owned(), (number % KEYS).to_string())].into();
        let next = Message { tags, ..message(WORK, &number.to_string()) };
        let sent =
            client.scenario.manage(client.node(), |session, _| async move { session.sender().send(next.into()).await });
        let confirmed = sent.await.filter(|published| published.result.is_ok());
        ledger.lock().sent.extend(confirmed.map(|published| published.id));
        client.sleep_up_to(100).await;
    }
}

fn check_state(state: &State) -> Result<(), String> {
    for queue in [WORK, DEAD].into_iter().filter_map(|name| state.channel(Kind::Queue, name)) {
        for sequence in std::iter::successors(queue.first_sequence(), |last| queue.next_unsettled(last + 1)) {
            let copy = queue.copy(sequence);
            let has_key = matches!(queue.order(sequence), DeliveryOrder::Key(_));
            let attempts = copy.filter(|copy| copy.expires_at == 0).and_then(|copy| Some(copy.death()?.attempts));
            if **queue.name() == *WORK && !has_key {
                return Err(format!("message {sequence} of {WORK} has no key"));
            }
            if **queue.name() == *DEAD && (has_key || attempts.is_none_or(|attempts| attempts == 0)) {
                return Err(format!("message {sequence} of {DEAD} is not a recorded dead letter"));
            }
        }
    }
    Ok(())
}

/// Handles one message of `queue` after another, for as long as the client is running.
async fn repeat(stage: &Stage, client: Client, ledger: &Arc<Mutex<Ledger>>, queue: &'static str) {
    while client.is_running() {
        let turn = Turn { stage: stage.clone(), client: client.clone(), ledger: Arc::clone(ledger) };
        client.scenario.run_client(client.node(), CALL_TIMEOUT, |context| turn.handle(context, queue)).await;
        client.sleep_up_to(if queue == WORK { 30 } else { 200 }).await;
    }
}

struct Turn {
    stage: Stage,
    client: Client,
    ledger: Arc<Mutex<Ledger>>,
}

impl Turn {
    async fn handle(self, context: ClientContext, queue: &'static str) -> Option<()> {
        let session = context.running.node.session();
        let mut held =
            session.receiver().take(Take::new(queue, 1, session.after(Duration::from_secs(1)))).await.ok()?;
        let taken = held.messages::<Dequeued>().ok()?.pop()?;
        if queue == WORK {
            Box::pin(self.work(&session, held, taken)).await
        } else {
            Box::pin(self.operate(&session, held, taken)).await.inspect(|()| self.ledger.lock().returns += 1)
        }
    }

    /// Processes a message, retries it, fails it, or gives up on it as a binding does.
    async fn work(&self, session: &Session, mut held: Held, taken: Dequeued) -> Option<()> {
        let Dequeued { sequence, message, receive_count, .. } = taken;
        match self.client.rng.below(8) {
            0 => {
                self.ledger.lock().processed.insert(message.id);
                held.ack_all().await.ok().map(drop)
            }
            1 => session.settler().replace(&mut held, sequence, message.into()).await.result.ok().map(drop),
            2 | 3 => {
                self.ledger.lock().copied.insert(message.id.clone());
                let letter = Message { channel: DEAD.to_owned(), ..message }.into();
                let binding = Some("binding".to_owned());
                let origin = Origin { kind: Some(Kind::Queue), channel: WORK.to_owned(), binding, ..Origin::default() };
                let record = DeadLetter { reason: "rejected".to_owned(), attempts: Some(receive_count), origin };
                let stored = if self.stage.has_bug(DEAD_LETTER_AS_SEND) {
                    session.sender().send(letter).await
                } else {
                    session.sender().send_dead_letter(letter, &record).await
                };
                stored.result.ok()?;
                held.ack_all().await.ok().map(drop)
            }
            _ => held.nack(&[sequence]).await.ok().map(drop),
        }
    }

    /// Returns a dead letter to work, or fails it. Returns `Some` if a return was confirmed.
    async fn operate(&self, session: &Session, mut held: Held, taken: Dequeued) -> Option<()> {
        let Dequeued { sequence, message, .. } = taken;
        match self.client.rng.below(8) {
            _ if self.stage.has_bug(RETURN_AS_SEND) => {
                session.sender().send(Message { channel: WORK.to_owned(), ..message }.into()).await.result.ok()?;
                held.ack_all().await.ok().map(drop)
            }
            0 => held.nack(&[sequence]).await.ok().and(None),
            1 => {
                drop(held);
                let spec = JobSpec { action: JobAction::Redrive, channel: DEAD.to_owned(), ..JobSpec::default() };
                jobs::start(session, spec).await.ok().map(drop)
            }
            2 | 3 => {
                drop(held);
                let correction = Correction { body: Some("corrected".into()), ..Correction::default() };
                correct(session, DEAD, sequence, correction).await.ok().map(drop)
            }
            _ => {
                let outcomes =
                    held.requeue(&[sequence], session.settler().destination(CLIENT, WORK).ok()?).await.ok()?;
                (outcomes == [Outcome::Moved { count: 1 }]).then_some(())
            }
        }
    }
}
