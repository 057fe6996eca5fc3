//! Creates targets and sources from settings, as the engine does.

use std::sync::{Arc, Mutex};

use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Item, KindInfo, Message, Response, Settings, Sink, Source, Target, Values};
use kubemq_drivers::REGISTRY;
use tokio::sync::Notify;

pub(crate) use crate::compliance::request;

/// Connects a target of this kind.
pub(crate) async fn target(kind: &str, settings: &[(&str, &str)]) -> Result<Box<dyn Target>, Failure> {
    let kind = REGISTRY.targets.built.iter().find(|known| known.about.name == kind).expect("the kind exists");
    (kind.connect)(standalone(&kind.about, settings)?).await
}

/// Opens a source of this kind.
pub(crate) async fn source(kind: &str, settings: &[(&str, &str)]) -> Result<Box<dyn Source>, Failure> {
    let kind = REGISTRY.sources.built.iter().find(|known| known.about.name == kind).expect("the kind exists");
    (kind.open)(standalone(&kind.about, settings)?).await
}

/// Returns the settings of a connector that runs without a broker.
pub(crate) fn standalone(about: &KindInfo, settings: &[(&str, &str)]) -> Result<Settings, Failure> {
    let values = Values::check(&[about.fields], settings.iter().copied())?;
    Ok(Settings::standalone("test", values))
}

/// A plain queue message.
pub(crate) fn message(id: &str, body: &str) -> Message {
    Message { id: id.into(), channel: "orders".into(), sequence: 1, body: body.to_owned().into(), ..Message::default() }
}

/// A fake channel that records the items that it receives.
#[derive(Clone, Default)]
pub(crate) struct Channel(Arc<Inner>);

#[derive(Default)]
struct Inner {
    items: Mutex<Vec<Item>>,
    /// The failure to return for further items.
    failure: Mutex<Option<Failure>>,
    arrived: Notify,
}

impl Channel {
    /// Returns a sink that delivers to this channel.
    pub(crate) fn sink(&self) -> Sink {
        let inner = Arc::clone(&self.0);
        Sink::new(move |item| {
            let inner = Arc::clone(&inner);
            async move {
                if let Some(failure) = inner.failure.lock().unwrap().clone() {
                    return Err(failure);
                }
                inner.items.lock().unwrap().push(item);
                inner.arrived.notify_waiters();
                Ok(Response::done())
            }
            .boxed()
        })
    }

    /// Makes all further deliveries fail, or succeed again with `None`.
    pub(crate) fn fail_with(&self, failure: Option<Failure>) {
        *self.0.failure.lock().unwrap() = failure;
    }

    /// Returns the received items.
    pub(crate) fn items(&self) -> Vec<Item> {
        self.0.items.lock().unwrap().clone()
    }

    /// Waits until `count` items have arrived.
    pub(crate) async fn wait_for(&self, count: usize) -> Vec<Item> {
        let waiting = async {
            loop {
                let arrived = self.0.arrived.notified();
                if self.items().len() >= count {
                    return self.items();
                }
                arrived.await;
            }
        };
        let waited = tokio::time::timeout(std::time::Duration::from_secs(30), waiting).await;
        waited.unwrap_or_else(|_| panic!("only {} of {count} items arrived", self.items().len()))
    }
}
