//! The source and the target that the engine sees, which forward its calls to a driver's process.

use std::pin::pin;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::ready;
use tokio_util::sync::CancellationToken;

use super::Batches;
use super::process::Process;
use super::sink::SinkServer;
use super::wire::{Body, Reply, unexpected_call};
use crate::{
    BatchOutcome, Batching, Failure, InputFormat, ItemRules, Request, Response, Settings, Sink, Source, Target,
};

/// A source in a child process. After a crash `run` fails, and the engine opens a new source.
pub(super) struct SourceProxy {
    process: Process,
    rules: ItemRules,
    server: SinkServer,
}

impl SourceProxy {
    pub(super) async fn open(kind: &'static str, settings: &Settings, rules: ItemRules) -> Result<Self, Failure> {
        let server = SinkServer::default();
        let serving = server.clone();
        let process = Process::start(kind, settings, Body::OpenSource, move |call| serving.handle(call)).await?;
        Ok(Self { process, rules, server })
    }
}

#[async_trait]
impl Source for SourceProxy {
    fn item_rules(&self) -> ItemRules {
        self.rules
    }

    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        let is_collecting = sink.is_collecting();
        self.server.start(sink);
        let link = &self.process.link;
        let mut running = pin!(link.call(Body::Run(is_collecting)));
        let reply = tokio::select! {
            biased;
            reply = &mut running => reply,
            () = stop.cancelled() => link.call(Body::Stop(())).then(|_| running).await,
        };
        self.server.stop();
        reply?.into_single().map(drop)
    }
}

/// A target in a child process. After a crash the next call starts a new process.
pub(super) struct TargetProxy {
    kind: &'static str,
    settings: Settings,
    batches: Batches,
    process: tokio::sync::Mutex<Process>,
}

impl TargetProxy {
    pub(super) async fn connect(kind: &'static str, settings: Settings, batches: Batches) -> Result<Self, Failure> {
        let process = Self::start(kind, &settings).await?.into();
        Ok(Self { kind, settings, batches, process })
    }

    async fn start(kind: &'static str, settings: &Settings) -> Result<Process, Failure> {
        Process::start(kind, settings, Body::ConnectTarget, |_| Some(ready(unexpected_call()).boxed())).await
    }

    async fn call(&self, call: Body) -> Result<Reply, Failure> {
        let link = {
            let mut process = self.process.lock().await;
            if process.link.is_closed() {
                *process = Box::pin(Self::start(self.kind, &self.settings)).await?;
            }
            Arc::clone(&process.link)
        };
        link.call(call).await
    }
}

#[async_trait]
impl Target for TargetProxy {
    fn input_format(&self) -> InputFormat {
        InputFormat::Messages
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.call(Body::Execute(request.into())).await?.into_single()
    }

    fn strict_batching(&self) -> Batching {
        self.batches.strict
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        self.call(Body::ExecuteBatch(requests.into())).await.map_or_else(BatchOutcome::failed, Into::into)
    }

    fn unordered_batching(&self) -> Batching {
        self.batches.unordered
    }

    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        match self.call(Body::ExecuteUnordered(requests.into())).await {
            Ok(reply) => reply.into_results().collect(),
            Err(failure) => vec![Err(failure); requests.len()],
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.call(Body::Probe(())).await?.into_single().map(drop)
    }
}
