//! The connections of a load while it runs: starts their senders and receivers, paces them, and drains them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_cli::client;
use kubemq_cli::output::Failure;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_runtime::{Instant, OnFailure, Random, Runtime, Task};
use tonic::transport::Endpoint;

use super::end_to_end::{self, GetOptions};
use super::flow::{Flow, Schedule};
use super::load::{Load, Mode};
use super::meter::Meter;
use super::stored::ReplayOptions;
use super::upstream::{self, CompleteOn};
use super::wire::{RpcResponse, SendResponse, Template};
use super::{Service, events, responder, stored, streams, unary};

/// How long to wait for responses after sending has stopped.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a command or query, in milliseconds.
const REQUEST_TIMEOUT_MILLIS: i32 = 10_000;

/// Interval between checks whether all responses have arrived.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Max interval between checks of an open loop's schedule.
const MAX_PACER_INTERVAL: Duration = Duration::from_millis(1);

/// Min interval between checks of an open loop's schedule.
const MIN_PACER_INTERVAL: Duration = Duration::from_micros(50);

/// A running load. Dropping it stops its tasks.
pub(super) struct RunningLoad {
    pub(super) start: Instant,
    flows: Vec<Arc<Flow>>,
    failures: FuturesUnordered<Task<Failure>>,
}

impl RunningLoad {
    pub(super) async fn start(load: &Load, runtime: &Runtime, meter: &Meter) -> Result<Self, Failure> {
        let mut body = vec![0; load.size];
        Random::from_seed(1).fill(&mut body);
        let body = Bytes::from(body);
        let tag = runtime.random.u64();
        let mut services = Vec::new();
        for _ in 0..load.connections {
            let receiver_endpoint = load.receiver_endpoint.as_ref().unwrap_or(&load.endpoint);
            let receiver = if load.has_receivers() { Some(connect(load, receiver_endpoint).await?) } else { None };
            services.push((connect(load, &load.endpoint).await?, receiver));
        }
        if load.mode == Mode::Replay {
            for (number, (service, _)) in services.iter().enumerate() {
                let template = Template::stored_event(&load.client_id, &load.channel(number), body.clone());
                stored::fill(service.clone(), load.events, template, runtime.clock.clone()).await?;
            }
        }
        let start = runtime.clock.now();
        let mut running = Self { start, flows: Vec::new(), failures: FuturesUnordered::new() };
        for (number, (publisher, consumer)) in services.into_iter().enumerate() {
            let flow = Flow::new(
                runtime.clock.clone(),
                tag + number as u64,
                share(load.in_flight, load.connections, number),
                load.messages_per_request(),
                load.schedule(start, number),
                load.messages.map(|messages| share(messages, load.connections, number)),
            );
            running.flows.push(Arc::clone(&flow));
            // With receivers, each channel belongs to one connection; otherwise every connection uses all.
            let own: Vec<String> = (0..load.channels)
                .filter(|channel| consumer.is_none() || channel % load.connections == number)
                .map(|channel| load.channel(channel))
                .collect();
            let templates = own.iter().map(|channel| load.template(channel, body.clone())).collect();
            if let Some(consumer) = consumer {
                running.receive(load, runtime, meter, &flow, &consumer, own).await?;
            }
            running.send(load, number, runtime, meter, flow, publisher, templates);
        }
        if load.rate.is_some() {
            spawn_pacer(runtime, running.flows.clone());
        }
        Ok(running)
    }

    #[expect(clippy::too_many_arguments, reason = "a connection needs all of these")]
    fn send(
        &mut self,
        load: &Load,
        number: usize,
        runtime: &Runtime,
        meter: &Meter,
        flow: Arc<Flow>,
        service: Service,
        templates: Arc<[Template]>,
    ) {
        let meter = meter.clone();
        let clock = runtime.clock.clone();
        match load.mode {
            Mode::Upstream | Mode::EndToEnd => {
                let completes_on_confirm = load.mode == Mode::Upstream;
                let confirmation =
                    if completes_on_confirm { CompleteOn::AnyResponse } else { CompleteOn::RejectionOnly };
                let batch = load.batch;
                self.spawn(runtime, upstream::publish(service, flow, templates, batch, confirmation, meter, clock));
            }
            Mode::Unary => {
                let path = "/kubemq.kubemq/SendQueueMessage";
                self.spawn(runtime, unary::send::<SendResponse>(service, path, flow, templates, meter, clock));
            }
            Mode::Commands | Mode::Queries => {
                let path = "/kubemq.kubemq/SendRequest";
                self.spawn(runtime, unary::send::<RpcResponse>(service, path, flow, templates, meter, clock));
            }
            Mode::Events => {
                self.spawn(runtime, events::publish(service, flow, templates, load.messages_per_request(), meter));
            }
            Mode::EventsStore => self.spawn(runtime, stored::publish(service, flow, templates, meter, clock)),
            Mode::Replay => {
                let options = ReplayOptions { channel: load.channel(number), events: load.events };
                let random = runtime.random.branch("replay");
                self.spawn(runtime, stored::replay(service, options, random, meter, clock));
            }
        }
    }

    /// Starts the receivers of `channels` before anything is sent to them.
    async fn receive(
        &mut self,
        load: &Load,
        runtime: &Runtime,
        meter: &Meter,
        flow: &Arc<Flow>,
        service: &Service,
        channels: Vec<String>,
    ) -> Result<(), Failure> {
        let kind = match load.mode {
            Mode::EndToEnd => {
                self.consume(load, runtime, meter, flow, service, channels);
                return Ok(());
            }
            Mode::Queries => SubscribeType::Queries,
            Mode::Commands => SubscribeType::Commands,
            _ => SubscribeType::Events,
        };
        for channel in channels {
            if kind != SubscribeType::Events {
                let requests = streams::subscribe(service.clone(), kind, &load.client_id, &channel).await?;
                self.spawn(runtime, responder::respond(service.clone(), requests, load.client_id.clone()));
                continue;
            }
            for _ in 0..load.receivers {
                let events = streams::subscribe(service.clone(), kind, &load.client_id, &channel).await?;
                let flow = Arc::clone(flow);
                let meter = meter.clone();
                let clock = runtime.clock.clone();
                self.spawn(runtime, events::receive(events, flow, meter, clock));
            }
        }
        Ok(())
    }

    fn consume(
        &mut self,
        load: &Load,
        runtime: &Runtime,
        meter: &Meter,
        flow: &Arc<Flow>,
        service: &Service,
        channels: Vec<String>,
    ) {
        // Request half of a channel's share, so that the other half is in transit while a Get completes. If the share
        // is small, request all of it, because the overhead per response then outweighs its messages. A Get waits until
        // it has all requested messages, so at a fixed rate it requests only one.
        let share = if load.rate.is_some() { 1 } else { load.in_flight / load.channels as u64 };
        let items = load.items.map_or((share / 2).max(share.min(4)).clamp(1, 1024), u64::from);
        for channel in channels {
            let options = GetOptions {
                channel,
                client_id: load.client_id.clone(),
                items: i32::try_from(items).unwrap_or(i32::MAX),
            };
            let flow = Arc::clone(flow);
            let meter = meter.clone();
            let clock = runtime.clock.clone();
            self.spawn(runtime, end_to_end::consume(service.clone(), options, flow, meter, clock));
        }
    }

    fn spawn(&mut self, runtime: &Runtime, worker: impl Future<Output = Failure> + Send + 'static) {
        self.failures.push(runtime.tasks.spawn("bench-connection", OnFailure::Log, worker));
    }

    /// Waits until `deadline`, and fails as soon as any connection fails.
    async fn until(&mut self, runtime: &Runtime, deadline: Instant) -> Result<(), Failure> {
        match runtime.clock.timeout_at(deadline, self.failures.next()).await {
            Err(_) => Ok(()),
            Ok(failure) => Err(failure
                .and_then(Result::ok)
                .unwrap_or_else(|| Failure::Failed("a connection's task ended unexpectedly".to_owned()))),
        }
    }

    /// Waits until `deadline`, or until all flows are drained.
    pub(super) async fn until_or_drained(&mut self, runtime: &Runtime, deadline: Instant) -> Result<(), Failure> {
        if self.flows.iter().all(|flow| flow.is_endless()) {
            return self.until(runtime, deadline).await;
        }
        while !self.is_drained() && runtime.clock.now() < deadline {
            self.until(runtime, deadline.min(runtime.clock.now() + DRAIN_POLL_INTERVAL)).await?;
        }
        Ok(())
    }

    pub(super) fn is_drained(&self) -> bool {
        self.flows.iter().all(|flow| flow.is_drained())
    }

    /// Stops sending and waits for the outstanding responses.
    pub(super) async fn drain(&mut self, runtime: &Runtime) -> Result<(), Failure> {
        self.flows.iter().for_each(|flow| flow.stop());
        let deadline = runtime.clock.now() + DRAIN_TIMEOUT;
        while !self.is_drained() && runtime.clock.now() < deadline {
            self.until(runtime, runtime.clock.now() + DRAIN_POLL_INTERVAL).await?;
        }
        Ok(())
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.flows.iter().map(|flow| flow.in_flight()).sum()
    }
}

impl Drop for RunningLoad {
    fn drop(&mut self) {
        self.flows.iter().for_each(|flow| flow.end());
        self.failures.iter().for_each(Task::abort);
    }
}

impl Load {
    fn template(&self, channel: &str, body: Bytes) -> Template {
        let request = |kind, body| Template::request(kind, &self.client_id, channel, body, REQUEST_TIMEOUT_MILLIS);
        match self.mode {
            Mode::Commands => request(RequestType::Command, body),
            Mode::Queries => request(RequestType::Query, body),
            Mode::EventsStore | Mode::Replay => Template::stored_event(&self.client_id, channel, body),
            Mode::Upstream | Mode::Unary | Mode::EndToEnd | Mode::Events => {
                Template::new(&self.client_id, channel, body)
            }
        }
    }

    /// Returns the schedule of one connection. Each gets an equal share of the rate, with an offset so that the
    /// connections alternate.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "small positive numbers"
    )]
    fn schedule(&self, start: Instant, connection: usize) -> Option<Schedule> {
        let nanos_between_requests = 1e9 * self.messages_per_request() as f64 / self.rate?;
        let shift = Duration::from_nanos((nanos_between_requests * connection as f64) as u64);
        Some(Schedule { start: start + shift, nanos_per_request: nanos_between_requests * self.connections as f64 })
    }
}

async fn connect(load: &Load, endpoint: &Endpoint) -> Result<Service, Failure> {
    let channel = client::connect(endpoint, &load.address).await?;
    Ok(Service::new(channel, load.token.clone()))
}

/// Returns one connection's share of the window or of the messages. The first connections get the remainder.
fn share(all: u64, connections: usize, number: usize) -> u64 {
    let connections = connections as u64;
    all / connections + u64::from((number as u64) < all % connections)
}

/// Wakes the connections of an open loop when their next request is due. This sleeps on a dedicated thread, because the
/// runtime's timers have millisecond resolution, which is coarser than the latencies being measured.
fn spawn_pacer(runtime: &Runtime, flows: Vec<Arc<Flow>>) {
    drop(runtime.tasks.spawn_thread("bench-pacer", OnFailure::Log, async move {
        while flows.iter().any(|flow| !flow.is_stopped()) {
            let wait = flows.iter().filter_map(|flow| flow.time_to_next()).min().unwrap_or(MAX_PACER_INTERVAL);
            block_for(wait.clamp(MIN_PACER_INTERVAL, MAX_PACER_INTERVAL));
            flows.iter().for_each(|flow| flow.wake());
        }
    }));
}

#[expect(clippy::disallowed_methods, reason = "paces a client on a dedicated thread; never runs in a node")]
fn block_for(time: Duration) {
    std::thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up_to_the_window() {
        for connections in 1..7 {
            assert_eq!((0..connections).map(|number| share(64, connections, number)).sum::<u64>(), 64);
        }
    }
}
