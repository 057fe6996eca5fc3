//! Looks up the names of peers, so that a slow name server does not keep the nodes apart.
//!
//! Each connection starts a lookup, unless one is running. A lookup outlives the connection attempt, and while it takes
//! long, connections use the result of the previous one.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{Instant, OnFailure, Runtime};
use parking_lot::Mutex;

/// How long connections wait for a lookup before they use the previous result.
const FRESH_RESULT_TIMEOUT: Duration = Duration::from_millis(50);
/// Max names that are remembered. Beyond that, those without a running lookup are forgotten.
const MAX_NAMES: usize = 256;

type Lookup = Box<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;
type LookupResult = Result<Vec<SocketAddr>, String>;

/// What to do when the name server says that it cannot resolve a name that it has resolved before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnLookupFailure {
    /// Use the old addresses. For connections whose handshake checks which node is there.
    UsePrevious,
    /// Fail: another node may have taken over the old addresses.
    Fail,
}

/// A resolver for peer names that falls back on the previous result while a lookup is slow.
pub(super) struct Resolver {
    lookup: Lookup,
    names: Arc<Mutex<BTreeMap<String, Name>>>,
    runtime: Runtime,
}

#[derive(Default)]
struct Name {
    /// The result of the latest successful lookup.
    previous: Option<Vec<SocketAddr>>,
    running: Option<RunningLookup>,
}

#[derive(Clone)]
struct RunningLookup {
    started_at: Instant,
    result: watch::Receiver<Option<LookupResult>>,
}

impl Resolver {
    /// Creates a resolver that asks the operating system.
    pub(super) fn new(runtime: Runtime) -> Self {
        let lookup = |address: String| async move { Ok(tokio::net::lookup_host(address).await?.collect()) }.boxed();
        Self { lookup: Box::new(lookup), names: Arc::default(), runtime }
    }

    /// Returns the socket addresses of `address`, which is `host:port`. Cancel safe.
    pub(super) async fn resolve(&self, address: &str, on_failure: OnLookupFailure) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (previous, RunningLookup { started_at, mut result }) = self.join_lookup(address);
        let finished = async {
            result.wait_for(Option::is_some).await.ok();
            let finished = result.borrow().clone();
            finished.unwrap_or_else(|| Err("the name lookup was aborted".to_owned())).map_err(io::Error::other)
        };
        let Some(previous) = previous else { return finished.await };
        match self.runtime.clock.timeout_at(started_at + FRESH_RESULT_TIMEOUT, finished).await {
            Ok(Ok(fresh)) => Ok(fresh),
            Ok(Err(error)) if on_failure == OnLookupFailure::Fail => Err(error),
            Ok(Err(_)) | Err(_) => Ok(previous),
        }
    }

    /// Returns the previous result for `address`, and its running lookup, which it starts if there is none.
    fn join_lookup(&self, address: &str) -> (Option<Vec<SocketAddr>>, RunningLookup) {
        let mut names = self.names.lock();
        if names.len() >= MAX_NAMES && !names.contains_key(address) {
            names.retain(|_, name| name.running.is_some());
        }
        let name = names.entry(address.to_owned()).or_default();
        let running = name.running.get_or_insert_with(|| self.start_lookup(address.to_owned())).clone();
        (name.previous.clone(), running)
    }

    fn start_lookup(&self, address: String) -> RunningLookup {
        let (sender, result) = watch::channel(None);
        let lookup = (self.lookup)(address.clone());
        let names = Arc::clone(&self.names);
        self.runtime.tasks.spawn("peer-lookup", OnFailure::Log, async move {
            let found = lookup.await.map_err(|error| error.to_string());
            if let Some(name) = names.lock().get_mut(&address) {
                name.running = None;
                if let Ok(addresses) = &found {
                    name.previous = Some(addresses.clone());
                }
            }
            sender.send(Some(found));
        });
        RunningLookup { started_at: self.runtime.clock.now(), result }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_runtime::sync::{mpsc, oneshot};

    use super::*;

    type Query = oneshot::Sender<io::Result<Vec<SocketAddr>>>;

    /// Returns a resolver whose name server is the test.
    fn resolver() -> (Resolver, mpsc::UnboundedReceiver<Query>) {
        let (sender, queries) = mpsc::unbounded_channel();
        let lookup = move |_| {
            let (query, response) = oneshot::channel();
            sender.send(query).unwrap();
            async move { response.await.unwrap_or_else(|_| Err(io::Error::other("no response"))) }.boxed()
        };
        (Resolver { lookup: Box::new(lookup), ..Resolver::new(Runtime::real()) }, queries)
    }

    #[tokio::test]
    async fn a_slow_or_failing_name_server_delays_only_the_first_connection() {
        let (resolver, mut queries) = resolver();
        let resolve = || resolver.resolve("b:5228", OnLookupFailure::UsePrevious);
        let old = vec![SocketAddr::from(([192, 0, 2, 1], 5228))];
        let new = vec![SocketAddr::from(([192, 0, 2, 2], 5228))];
        assert!(resolve().now_or_never().is_none(), "this attempt gives up, and its lookup continues");
        let mut second = Box::pin(resolve());
        assert!((&mut second).now_or_never().is_none());
        queries.try_recv().unwrap().send(Ok(old.clone())).unwrap();
        assert!(queries.try_recv().is_err(), "the two attempts share one lookup");
        assert_eq!(second.await.unwrap(), old);

        assert_eq!(resolve().await.unwrap(), old, "the name server has not responded");
        let (_, mut running) = resolver.join_lookup("b:5228");
        queries.try_recv().unwrap().send(Ok(new.clone())).unwrap();
        running.result.wait_for(Option::is_some).await.unwrap();

        let failing = async { drop(queries.recv().await) };
        assert_eq!(tokio::join!(resolve(), failing).0.unwrap(), new);
    }
}
