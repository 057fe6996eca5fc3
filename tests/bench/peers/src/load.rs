//! The workloads, apart from how each broker publishes and receives.

use std::cell::Cell;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::Arguments;
use crate::meter::Meter;

/// A worker's queue is filled with this many messages, or with as many as can be published in the time.
const BACKLOG_MESSAGES: usize = 50_000;
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Publish; a message is done when it is confirmed.
    Publish,
    /// Publish, receive and acknowledge concurrently; a message is done when its consumer has received it.
    EndToEnd,
    /// The same with the broker's usual Go client, on one node and one channel.
    GoClients,
    /// Fill a queue, then receive and acknowledge one message at a time.
    Worker,
}

#[derive(Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) work: Work,
    /// The number of messages that are being published at a time.
    pub(crate) in_flight: u16,
    /// The number of streams, queues or topics, used round-robin.
    pub(crate) channels: u16,
    /// Messages per second that are published on a schedule.
    pub(crate) rate: Option<u16>,
}

impl FromStr for Workload {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (text, rate) = text.split_once('@').map_or((text, None), |(text, rate)| (text, Some(rate)));
        let [work, in_flight, channels] = text.split(':').collect::<Vec<_>>()[..] else {
            bail!("expected WORK:IN_FLIGHT:CHANNELS, such as publish:64:1");
        };
        let work = match work {
            "publish" => Work::Publish,
            "end-to-end" => Work::EndToEnd,
            "go-clients" => Work::GoClients,
            "worker" => Work::Worker,
            _ => bail!("the work must be publish, end-to-end, go-clients or worker"),
        };
        let count = |text: &str| text.parse::<std::num::NonZeroU16>().map(u16::from);
        Ok(Self { work, in_flight: count(in_flight)?, channels: count(channels)?, rate: rate.map(count).transpose()? })
    }
}

/// One run of a workload.
pub(crate) struct Load<'a> {
    pub(crate) arguments: &'a Arguments,
    pub(crate) workload: Workload,
    /// The name of the consumer group, and the start of the channels' names.
    pub(crate) name: String,
    pub(crate) channels: Vec<String>,
    pub(crate) meter: Meter,
}

impl<'a> Load<'a> {
    pub(crate) fn new(arguments: &'a Arguments, name: &str, workload: Workload) -> anyhow::Result<Self> {
        let channels = (0..workload.channels).map(|number| format!("{name}-{number}")).collect();
        Ok(Self { arguments, workload, name: name.to_owned(), channels, meter: Meter::new(workload.in_flight.into())? })
    }

    /// Returns the channel of the message with this number.
    pub(crate) fn channel(&self, number: usize) -> &String {
        &self.channels[number % self.channels.len()]
    }

    /// Returns how many messages a consumer fetches at a time: half of its channel's share of the messages in flight,
    /// as in `kubemq bench`.
    pub(crate) fn fetch_size(&self) -> u16 {
        (self.workload.in_flight / self.workload.channels / 2).max(1)
    }

    /// Publishes forever, or for a worker until its queue is filled. Returns the number of messages in that queue.
    /// `publish` gets a message's number and body, and completes when the server has confirmed the message.
    pub(crate) async fn publish(
        &self,
        publish: impl AsyncFn(usize, Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<usize> {
        let size = self.arguments.size as usize;
        if self.workload.work != Work::Worker {
            return self
                .meter
                .publish(size, self.workload.work == Work::EndToEnd, self.workload.rate, publish)
                .await
                .map(|()| 0);
        }
        let (count, began, body) = (Cell::new(0), Instant::now(), Bytes::from(vec![0x5A; size]));
        let fill = async || {
            while count.get() < BACKLOG_MESSAGES && began.elapsed() < BACKLOG_TIMEOUT {
                publish(count.replace(count.get() + 1), body.clone()).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..self.workload.in_flight).map(|_| fill())).await?;
        Ok(count.get())
    }
}
