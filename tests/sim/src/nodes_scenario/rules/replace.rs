//! Ack and send: workers replace each input with an output of the same id, in a queue that is often full. The input or
//! the output exists, never both or neither.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, join4};
use kubemq_broker::{Channel, Kind, Name, Operation, Sequences, State, Step};
use kubemq_formats::Dequeued;
use kubemq_gateway::receive::Take;
use kubemq_gateway::settle::Held;
use kubemq_gateway::{Error, Session};
use kubemq_proto::kubemq::QueueMessage;
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::json;

use super::super::clients::{Client, ClientContext};
use super::contents::{Contents, message, stored_count, watch_states};
use super::{Stage, Workload};

const INPUTS: &str = "replace-in";
const OUTPUTS: &str = "replace-out";
const WORKER_TIMEOUT: Duration = Duration::from_secs(30);

const SEND_THEN_ACK: &str = "replace-send-then-ack";
const ACK_THEN_SEND: &str = "replace-ack-then-send";
const NO_GUARD: &str = "replace-without-guard";

pub(super) const WORKLOAD: Workload = Workload {
    name: "replace",
    rules: |_| json!([{"kind": "queues", "pattern": OUTPUTS, "maxMessages": 6}]),
    planted_bugs: &[(SEND_THEN_ACK, "both exist"), (ACK_THEN_SEND, "neither exists"), (NO_GUARD, "both exist")],
    run: |stage| Box::pin(run(stage)),
};

/// What the clients were told.
#[derive(Default)]
struct Confirmed {
    inputs: BTreeSet<String>,
    outputs: BTreeSet<String>,
    rejections: u64,
}

async fn run(stage: Stage) -> Result<String, String> {
    let (confirmed, outputs) = (Arc::<Mutex<Confirmed>>::default(), Contents::of(OUTPUTS));
    let workers = (0..5).map(|number| work(&stage, stage.client("replace worker", number), &confirmed));
    let clients = join4(
        Box::pin(produce(stage.client("replace producer", 0), &confirmed)),
        join_all(workers),
        Box::pin(outputs.consume(stage.client("replace consumer", 0), 6)),
        Box::pin(watch_states(stage.client("replace watcher", 0), check_counts)),
    );
    clients.await;
    stage.calm().await?;
    stage.scenario.read_each_state(check_counts).into_iter().collect::<Result<(), String>>()?;
    let (inputs, outputs) = (Contents::of(INPUTS).drain(&stage.scenario).await?, outputs.drain(&stage.scenario).await?);
    let mut existing = BTreeSet::new();
    if let Some(id) = inputs.iter().chain(&outputs).find(|id| !existing.insert(*id)) {
        return Err(format!("{id} was replaced twice, or its input and its output both exist"));
    }
    let confirmed = confirmed.lock();
    if let Some(id) = confirmed.inputs.iter().find(|id| !existing.contains(id)) {
        return Err(format!("of the input and the output of {id}, neither exists"));
    }
    if let Some(id) = confirmed.outputs.iter().find(|id| !outputs.contains(id)) {
        return Err(format!("the replacement of {id} was confirmed, but its output does not exist"));
    }
    Ok(format!("{} replaced, {} rejections", outputs.len(), confirmed.rejections))
}

async fn produce(client: Client, confirmed: &Mutex<Confirmed>) {
    for batch in (0..).take_while(|_| client.is_running()) {
        let inputs: Vec<_> = (0..4).map(|number| message(INPUTS, &format!("{batch}.{number}")).into()).collect();
        let sent = client
            .scenario
            .manage(client.node(), |session, _| async move { session.sender().send_all(inputs).await })
            .await;
        confirmed.lock().inputs.extend(sent.into_iter().flatten().filter(|it| it.result.is_ok()).map(|it| it.id));
        client.sleep_up_to(100).await;
    }
}

/// Only a replacement removes an input, so each one that is gone has one output.
fn check_counts(state: &State) -> Result<(), String> {
    let gone =
        stored_count(state, Kind::Queue, INPUTS) - state.channel(Kind::Queue, INPUTS).map_or(0, Channel::waiting);
    let outputs = stored_count(state, Kind::Queue, OUTPUTS);
    let problem = if gone < outputs { "both exist" } else { "neither exists" };
    if gone == outputs { Ok(()) } else { Err(format!("{gone} inputs became {outputs} outputs: for some, {problem}")) }
}

async fn work(stage: &Stage, client: Client, confirmed: &Arc<Mutex<Confirmed>>) {
    while client.is_running() {
        let worker = Worker { stage: stage.clone(), client: client.clone(), confirmed: Arc::clone(confirmed) };
        client.scenario.run_client(client.node(), WORKER_TIMEOUT, |context| worker.replace_one(context)).await;
        client.sleep_up_to(30).await;
    }
}

struct Worker {
    stage: Stage,
    client: Client,
    confirmed: Arc<Mutex<Confirmed>>,
}

impl Worker {
    async fn replace_one(self, context: ClientContext) -> Option<()> {
        let (session, clock) = (context.running.node.session(), &context.running.runtime.clock);
        let mut held =
            session.receiver().take(Take::new(INPUTS, 1, session.after(Duration::from_secs(1)))).await.ok()?;
        let Dequeued { sequence, message: input, .. } = held.messages::<Dequeued>().ok()?.pop()?;
        // Some workers hold on through a failover, in which another worker may get the same input.
        if self.client.number < 3 && clock.timeout(Duration::from_secs(1), held.leader_lost()).await.is_ok() {
            clock.sleep(Duration::from_millis(self.client.rng.below(1_500))).await;
        }
        if [SEND_THEN_ACK, ACK_THEN_SEND, NO_GUARD].into_iter().any(|bug| self.stage.has_bug(bug)) {
            return Box::pin(self.replace_wrongly(&context, &session, held, &input.id)).await;
        }
        for _ in 0..1 + self.client.rng.below(4) {
            match session.settler().replace(&mut held, sequence, message(OUTPUTS, &input.id).into()).await.result {
                Ok(_) => return self.confirmed.lock().outputs.insert(input.id).then_some(()),
                Err(Error::QueueFull) => self.confirmed.lock().rejections += 1,
                Err(_) => return None,
            }
            if !held.holds(sequence) {
                let exists =
                    |state: &State| state.channel(Kind::Queue, INPUTS).is_some_and(|it| it.is_unsettled(sequence));
                if context.running.node.gateway().state().read_local(exists) {
                    context.fail(format!("input {} is no longer held after its output was rejected", input.id));
                }
                return None;
            }
            clock.sleep(Duration::from_millis(self.client.rng.below(100))).await;
        }
        None
    }

    /// Does what the planted bug does instead.
    async fn replace_wrongly(
        &self,
        context: &ClientContext,
        session: &Session,
        mut held: Held,
        id: &str,
    ) -> Option<()> {
        if self.stage.has_bug(SEND_THEN_ACK) {
            session.sender().send(message(OUTPUTS, id).into()).await.result.ok()?;
            return held.ack_all().await.ok().map(drop);
        }
        if self.stage.has_bug(ACK_THEN_SEND) {
            held.ack_all().await.ok()?;
            return session.sender().send(message(OUTPUTS, id).into()).await.result.ok().map(drop);
        }
        let replica = context.running.node.replica();
        let channel = replica.shared_state().read(|state| state.channel(Kind::Queue, INPUTS).map(Channel::id))?;
        let publish = Operation::Publish {
            kind: Kind::Queue,
            channel: Name::new(OUTPUTS).ok()?,
            delay_ms: 0,
            expiration_ms: 0,
            options: None,
            message: QueueMessage { message_id: id.to_owned(), ..QueueMessage::default() }.encode_to_vec().into(),
        };
        let ack = Operation::Ack { channel, sequences: Sequences::one(held.unsettled().next()?) };
        let chain = Operation::Chain { steps: vec![Step::Run(publish), Step::Run(ack)] };
        replica.proposer().submit(vec![chain.to_bytes()]).await.ok().map(drop)
    }
}
