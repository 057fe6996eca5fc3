//! The driver's process, which runs one source or target for the broker.

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::parent_id;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::link::Link;
use super::log;
use super::sink::linked_sink;
use super::wire::{Body, Endpoint, Reply, unexpected_call};
use crate::binding::{SourceType, TargetType};
use crate::mirror::{Baseline, LogReader};
use crate::{Failure, KindInfo, LocalChannels, Registry, Settings, Source, Target, Values};

/// How long a source may take to save its progress and disconnect after the broker has gone.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the process checks that the broker still exists.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(1);

/// Serves the broker on standard input until it closes. The process must then exit, so that a target sends nothing late.
///
/// # Errors
///
/// Fails if standard input is not a socket from the broker.
pub fn serve(registry: &'static Registry) -> BoxFuture<'static, io::Result<()>> {
    serve_broker(registry).boxed()
}

async fn serve_broker(registry: &'static Registry) -> io::Result<()> {
    let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.local_addr()?;
    socket.set_nonblocking(true)?;
    // A terminal or systemd signals all of the broker's processes. The broker needs this one until its bindings stop.
    for kind in [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::hangup()] {
        drop(signal(kind)?);
    }
    // If memory runs out, Linux should kill this process rather than the broker. Other systems lack these files.
    std::fs::write("/proc/self/oom_score_adj", "1000").ok();
    std::fs::write("/proc/self/comm", "kubemq-driver").ok();
    let broker = parent_id();
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || abort_if_orphaned(broker))?;

    let driver = Arc::new(Driver {
        registry,
        link: Arc::default(),
        target: OnceLock::new(),
        reader: OnceLock::new(),
        source: tokio::sync::Mutex::default(),
        stop: CancellationToken::new(),
    });
    let handle = |call| Some(Arc::clone(&driver).handle(call).boxed());
    if let Err(error) = driver.link.run(UnixStream::from_std(socket)?, handle).await {
        tracing::debug!(%error, "the link to the broker failed");
    }
    driver.stop.cancel();
    driver.link.close(&Failure::unavailable("the broker has stopped"));
    tokio::time::timeout(STOP_TIMEOUT, driver.source.lock()).await.ok();
    Ok(())
}

/// Ends a process that outlives the broker because its driver hangs. An orderly exit would wait for that driver.
fn abort_if_orphaned(broker: u32) {
    while parent_id() == broker {
        std::thread::sleep(WATCHDOG_INTERVAL);
    }
    std::thread::sleep(2 * STOP_TIMEOUT);
    std::process::abort();
}

struct Driver {
    registry: &'static Registry,
    link: Arc<Link>,
    target: OnceLock<Box<dyn Target>>,
    reader: OnceLock<Arc<dyn LogReader>>,
    /// Locked while it runs.
    source: tokio::sync::Mutex<Option<Box<dyn Source>>>,
    stop: CancellationToken,
}

impl Driver {
    async fn handle(self: Arc<Self>, call: Body) -> Reply {
        match (call, self.target.get()) {
            (Body::OpenSource(endpoint), _) => self.open_source(endpoint).await.into(),
            (Body::Ping(()), _) => Reply::default(),
            (Body::Run(is_collecting), _) => {
                // In a task of its own, the source can still stop in an orderly way if the call is canceled.
                let running = tokio::spawn(Arc::clone(&self).run_source(is_collecting));
                running.await.unwrap_or_else(|error| Err(Failure::unavailable(error))).into()
            }
            (Body::Stop(()), _) => {
                self.stop.cancel();
                Ok(()).into()
            }
            (Body::ConnectTarget(endpoint), _) => self.connect_target(endpoint).await.into(),
            (Body::Execute(request), Some(target)) => target.execute(request.into()).await.into(),
            (Body::ExecuteBatch(batch), Some(target)) => target.execute_batch(&batch.into_vec()).await.into(),
            (Body::ExecuteUnordered(batch), Some(target)) => {
                target.execute_unordered(&batch.into_vec()).await.into_iter().collect()
            }
            (Body::Probe(()), Some(target)) => target.probe().await.into(),
            (Body::OpenLog(endpoint), _) => self.open_log(endpoint).await.into(),
            (call, _) => match self.reader.get() {
                Some(reader) => log::serve(&**reader, call).await,
                None => unexpected_call(),
            },
        }
    }

    async fn open_source(&self, endpoint: Endpoint) -> Result<(), Failure> {
        let Ok(SourceType::External(kind)) = self.registry.source(&endpoint.kind) else { return Err(unknown_kind()) };
        let source = (kind.open)(settings(&kind.about, endpoint)).await?;
        *self.source.lock().await = Some(source);
        Ok(())
    }

    async fn open_log(&self, endpoint: Endpoint) -> Result<(), Failure> {
        let Ok(SourceType::External(kind)) = self.registry.source(&endpoint.kind) else { return Err(unknown_kind()) };
        let open = kind.about.log.ok_or_else(unknown_kind)?.open;

        let reader = open(settings(&kind.about, endpoint)).await?;
        self.reader.get_or_init(|| reader);
        Ok(())
    }

    async fn run_source(self: Arc<Self>, is_collecting: bool) -> Result<(), Failure> {
        let sink = linked_sink(&self.link).with_collecting(is_collecting);
        let mut source = self.source.lock().await;
        source.as_mut().ok_or_else(unknown_kind)?.run(sink, self.stop.clone()).await
    }

    async fn connect_target(&self, endpoint: Endpoint) -> Result<(), Failure> {
        let Ok(TargetType::External(kind)) = self.registry.target(&endpoint.kind) else { return Err(unknown_kind()) };
        let target = (kind.connect)(settings(&kind.about, endpoint)).await?;
        self.target.get_or_init(|| target);
        Ok(())
    }
}

fn settings(kind: &KindInfo, endpoint: Endpoint) -> Settings {
    Settings {
        local_channels: LocalChannels { cluster_id: endpoint.cluster_id, names: endpoint.local_channels },
        baseline: endpoint.defined_at_ms.map(|defined_at_ms| Baseline { defined_at_ms, topics: endpoint.old_topics }),
        ..Settings::standalone(&endpoint.binding, Values::import(kind.fields, endpoint.values))
    }
}

fn unknown_kind() -> Failure {
    Failure::unavailable("the program file has changed and lacks this driver; restart the broker")
}
