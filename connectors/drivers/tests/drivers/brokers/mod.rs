//! The compliance suite for messaging kinds: what the target sends comes back through the source intact and in order,
//! and is not redelivered once acknowledged.

pub mod binding;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_connectors::{
    Failure, Item, Message, OnError, Request, Response, Settings, Sink, SourceKind, TargetKind, Values,
};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::compliance::{Properties, connected, retry_while_unavailable, wait_until};

/// How long to wait for something that must happen, and for something that must not.
const EXPECT_TIMEOUT: Duration = Duration::from_secs(120);
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// The body of a message that is rejected on its first delivery.
const REJECTED_ONCE: &str = "refused once";

/// A kind's target and source, both configured for the same queue of a real server.
pub struct Broker {
    /// The target that writes to the queue.
    pub target: &'static TargetKind,
    /// The target's properties.
    pub target_properties: Properties,
    /// The source that reads from the queue.
    pub source: &'static SourceKind,
    /// The source's properties.
    pub source_properties: Properties,
}

/// A running source, which is reopened after each failure as the engine does.
pub struct RunningSource {
    items: mpsc::UnboundedReceiver<Item>,
    accepts: Arc<AtomicBool>,
    is_holding: watch::Sender<bool>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl RunningSource {
    /// Opens a source and returns once it is connected.
    pub async fn open(kind: &'static SourceKind, properties: &Properties) -> Self {
        Self::with(kind, properties, |_| {}).await
    }

    /// Opens a source with adjusted settings.
    pub async fn with(kind: &'static SourceKind, properties: &Properties, adjust: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings::standalone("test", values(kind, properties));
        adjust(&mut settings);
        let mut source = retry_while_unavailable(async || (kind.open)(settings.clone()).await).await;
        let (sender, items) = mpsc::unbounded_channel();
        let accepts = Arc::new(AtomicBool::new(true));
        let stop = CancellationToken::new();
        let was_rejected = AtomicBool::new(false);
        let (is_holding, holding) = watch::channel(false);
        let sink = Sink::new({
            let accepts = accepts.clone();
            move |item: Item| {
                if item.data == REJECTED_ONCE && !was_rejected.swap(true, Ordering::SeqCst) {
                    return async { Err(Failure::retryable("not this one")) }.boxed();
                }
                let is_accepted = accepts.load(Ordering::SeqCst);
                if is_accepted {
                    sender.send(item).expect("the test is receiving");
                }
                let mut holding = holding.clone();
                async move {
                    let is_released = holding.wait_for(|is_holding| !is_holding).await.is_ok();
                    if is_accepted && is_released { Ok(Response::done()) } else { Err(Failure::unavailable("not now")) }
                }
                .boxed()
            }
        });
        let task = tokio::spawn({
            let stop = stop.clone();
            async move {
                while let Err(failure) = source.run(sink.clone(), stop.clone()).await {
                    eprintln!("reopening after: {failure}");
                    drop(source);
                    source = loop {
                        sleep(Duration::from_millis(100)).await;
                        match (kind.open)(settings.clone()).await {
                            Ok(source) => break source,
                            Err(failure) => eprintln!("could not reopen: {failure}"),
                        }
                    };
                }
            }
        });
        Self { items, accepts, is_holding, stop, task }
    }

    /// Sets whether deliveries wait, as they do while the target is down.
    pub fn set_holding(&self, is_holding: bool) {
        self.is_holding.send_replace(is_holding);
    }

    /// Sets whether items are accepted or rejected from now on.
    pub fn set_accepting(&self, accepts: bool) {
        self.accepts.store(accepts, Ordering::SeqCst);
    }

    /// Returns the next item.
    pub async fn next(&mut self) -> Item {
        timeout(EXPECT_TIMEOUT, self.items.recv()).await.expect("an item arrives").expect("the source is running")
    }

    /// Returns the bodies of all items up to and including `last`.
    pub async fn receive_until(&mut self, last: &str) -> Vec<String> {
        let mut bodies = Vec::new();
        while bodies.last().is_none_or(|body| body != last) {
            bodies.push(String::from_utf8_lossy(&self.next().await.data).into_owned());
        }
        bodies
    }

    /// Asserts that no item arrives.
    pub async fn assert_no_item(&mut self) {
        if let Ok(Some(item)) = timeout(QUIET_PERIOD, self.items.recv()).await {
            panic!("unexpected redelivery: {item:?}");
        }
    }

    /// Aborts the source without disconnecting cleanly.
    pub fn abort(self) {
        self.task.abort();
    }

    /// Stops the source gracefully, as a broker shutdown does.
    pub async fn stop(self) {
        self.stop.cancel();
        timeout(EXPECT_TIMEOUT, self.task).await.expect("the source stops in time").expect("the source does not panic");
    }
}

/// Validates a source's properties.
pub fn values(kind: &SourceKind, properties: &Properties) -> Values {
    let pairs = properties.iter().map(|(name, value)| (*name, value.as_str()));
    Values::check(&[kind.about.fields], pairs).expect("the properties are valid")
}

/// Returns the key within which a source keeps an item in order.
pub async fn ordering_key(kind: &SourceKind, properties: &Properties, item: &Item) -> Option<String> {
    let pairs: Vec<(&str, &str)> = properties.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let source = crate::kinds::source(kind.about.name, &pairs).await.expect("the source opens");
    source.item_rules().ordering_key?(item)
}

/// Converts an item to a request, as if it had passed through a channel.
pub fn item_to_request(item: &Item) -> Request {
    let tags: BTreeMap<String, String> = item.tags.iter().cloned().collect();
    Request::raw(Message { channel: "mirror".into(), body: item.data.clone(), tags, ..Message::default() })
}

/// Creates a message with tags.
pub fn tagged(body: &[u8], tags: &[(&str, &str)]) -> Request {
    let tags = tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Request::raw(Message { id: "m".into(), body: body.to_vec().into(), tags, ..Message::default() })
}

/// Runs the whole suite on an empty queue.
pub async fn all(broker: &Broker, kill: impl AsyncFnOnce()) {
    without_a_crash(broker).await;
    survives_a_server_crash(broker, kill).await;
}

/// Runs the checks in which the server keeps running.
pub async fn without_a_crash(broker: &Broker) {
    bodies_and_order_are_preserved(broker).await;
    unacknowledged_messages_are_redelivered(broker).await;
}

async fn bodies_and_order_are_preserved(broker: &Broker) {
    let target = connected(broker.target, &broker.target_properties).await;
    let mut source = RunningSource::open(broker.source, &broker.source_properties).await;
    let all_bytes: Vec<u8> = (0..=255).collect();
    for body in [&b""[..], b"text", &all_bytes, &all_bytes.repeat(4096)] {
        target.execute(tagged(body, &[])).await.expect("the message is sent");
        assert!(source.next().await.data == body, "{} bytes came back changed", body.len());
    }
    let request = br#"{"metadata":{},"data":"aGVsbG8="}"#;
    target.execute(tagged(request, &[])).await.expect("the message is sent");
    assert_eq!(source.next().await.data, &request[..], "a body in the format of a request is sent unchanged");
    let numbers: Vec<String> = (0..500).map(|number| number.to_string()).collect();
    for number in &numbers {
        target.execute(tagged(number.as_bytes(), &[])).await.expect("the message is sent");
    }
    assert_eq!(source.receive_until("499").await, numbers);
    source.stop().await;
    let mut again = RunningSource::open(broker.source, &broker.source_properties).await;
    again.assert_no_item().await;
    again.stop().await;
    target.close().await;
}

/// Nothing is acknowledged to the external broker until it is durable here.
async fn unacknowledged_messages_are_redelivered(broker: &Broker) {
    let target = connected(broker.target, &broker.target_properties).await;
    let mut source = RunningSource::open(broker.source, &broker.source_properties).await;
    source.set_accepting(false);
    for body in ["a", "b", "c"] {
        target.execute(tagged(body.as_bytes(), &[])).await.expect("the message is sent");
    }
    source.assert_no_item().await;
    source.set_accepting(true);
    assert_eq!(deduplicated(source.receive_until("c").await), ["a", "b", "c"], "messages are redelivered in order");
    source.set_accepting(false);
    target.execute(tagged(b"d", &[])).await.expect("the message is sent");
    source.assert_no_item().await;
    source.stop().await;
    let mut again = RunningSource::open(broker.source, &broker.source_properties).await;
    assert_eq!(again.receive_until("d").await, ["d"], "messages are also redelivered after a stop");
    again.stop().await;
    target.close().await;
}

/// With `requeue`, later messages overtake a rejected one.
pub async fn requeued_message_is_overtaken(broker: &Broker) {
    assert!(broker.source.on_error.contains(&OnError::Requeue), "this kind does not support requeue");
    let target = connected(broker.target, &broker.target_properties).await;
    let mut source =
        RunningSource::with(broker.source, &broker.source_properties, |settings| settings.on_error = OnError::Requeue)
            .await;
    for body in [REJECTED_ONCE, "b", "c"] {
        target.execute(tagged(body.as_bytes(), &[])).await.expect("the message is sent");
    }
    assert_eq!(source.receive_until(REJECTED_ONCE).await, ["b", "c", REJECTED_ONCE]);
    source.assert_no_item().await;
    source.stop().await;
    target.close().await;
}

/// Confirmed messages survive a server crash, and the target and the source reconnect automatically.
pub async fn survives_a_server_crash(broker: &Broker, kill: impl AsyncFnOnce()) {
    let target = connected(broker.target, &broker.target_properties).await;
    let mut source = RunningSource::open(broker.source, &broker.source_properties).await;
    source.set_accepting(false);
    for body in ["before", "the", "end"] {
        target.execute(tagged(body.as_bytes(), &[])).await.expect("the message is sent");
    }
    let started = Instant::now();
    kill().await;
    source.set_accepting(true);
    retry_while_unavailable(async || target.execute(tagged(b"after", &[])).await).await;
    // A killed server may have lost the acknowledgements of earlier messages.
    let all = deduplicated(source.receive_until("after").await);
    let all: Vec<_> = all.into_iter().skip_while(|body| body != "before").collect();
    assert_eq!(all, ["before", "the", "end", "after"], "after {:?}", started.elapsed());
    source.stop().await;
    target.close().await;
}

/// Removes duplicates, keeping each body's first occurrence.
fn deduplicated(bodies: Vec<String>) -> Vec<String> {
    let mut seen = Vec::new();
    for body in bodies {
        if !seen.contains(&body) {
            seen.push(body);
        }
    }
    seen
}

/// Waits until the last value that a source has saved in `memory` is this one.
pub async fn wait_for_saved(memory: &crate::testing::MemoryBroker, body: &str) {
    let is_saved = async || memory.saves().last().is_some_and(|last| last == body);
    wait_until("the source saves its state", EXPECT_TIMEOUT, is_saved).await;
}
