//! Carries the calls of a [`LogReader`] to a driver's process.

use std::future::ready;

use async_trait::async_trait;
use futures_util::FutureExt as _;

use super::log_wire::{LogReply, Offsets};
use super::process::Process;
use super::wire::{Body, Reply, unexpected_call};
use crate::mirror::{Batch, LogReader, Partition, SourceTopic};
use crate::{Failure, Settings};

/// A reader in a child process. After a crash every call fails, and the engine opens a new reader.
pub(super) struct LogProxy(Process);

impl LogProxy {
    pub(super) async fn open(kind: &'static str, settings: &Settings) -> Result<Self, Failure> {
        Process::start(kind, settings, Body::OpenLog, |_| Some(ready(unexpected_call()).boxed())).await.map(Self)
    }

    async fn call(&self, call: Body) -> Result<LogReply, Failure> {
        let mut reply = self.0.link.call(call).await?;
        let content = reply.log.take().unwrap_or_default();
        reply.into_single().map(|_| content)
    }
}

#[async_trait]
impl LogReader for LogProxy {
    async fn topics(&self) -> Result<Vec<SourceTopic>, Failure> {
        self.call(Body::ListTopics(())).await.map(LogReply::into_topics)
    }

    async fn assign(&self, offsets: Vec<(Partition, i64)>) -> Result<(), Failure> {
        self.call(Body::Assign(Offsets::new(offsets))).await.map(drop)
    }

    async fn unassign(&self, partitions: Vec<Partition>) -> Result<(), Failure> {
        let offsets = Offsets::new(partitions.into_iter().map(|partition| (partition, 0)).collect());
        self.call(Body::Unassign(offsets)).await.map(drop)
    }

    async fn read(&self) -> Result<Vec<Batch>, Failure> {
        self.call(Body::ReadLog(())).await.map(LogReply::into_batches)
    }

    async fn publish_progress(&self, offsets: Vec<(Partition, i64)>) -> Result<(), Failure> {
        self.call(Body::PublishProgress(Offsets::new(offsets))).await.map(drop)
    }
}

/// Serves a call of a [`LogProxy`] in the driver's process.
pub(super) async fn serve(reader: &dyn LogReader, call: Body) -> Reply {
    match call {
        Body::ListTopics(()) => reply_with(reader.topics().await.map(LogReply::of_topics)),
        Body::ReadLog(()) => reply_with(reader.read().await.map(LogReply::of_batches)),
        Body::Assign(offsets) => reader.assign(offsets.into_vec()).await.into(),
        Body::Unassign(offsets) => {
            let partitions = offsets.into_vec().into_iter().map(|(partition, _)| partition).collect();
            reader.unassign(partitions).await.into()
        }
        Body::PublishProgress(offsets) => reader.publish_progress(offsets.into_vec()).await.into(),
        _ => unexpected_call(),
    }
}

fn reply_with(result: Result<LogReply, Failure>) -> Reply {
    let mut reply = Reply::from(result.as_ref().map(|_| ()).map_err(Failure::clone));
    reply.log = result.ok();
    reply
}
