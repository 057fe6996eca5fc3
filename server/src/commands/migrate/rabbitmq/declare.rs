//! Sends a topology to the broker in small requests, as a dry run or for real.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_api::{ChannelKind, Topology, TopologyBinding, TopologyResults};
use kubemq_cli::management::{Management, Method, RequestError};
use kubemq_cli::output::Failure;

use super::report::{Omission, Report};

/// The max number of items in a request, apart from the ends of its bindings. It keeps a request within its limits.
const BATCH_ITEMS: usize = 100;
/// RabbitMQ exports the bindings of an internal exchange, but not the exchange.
const UNLISTED_EXCHANGE_ADVICE: &str = "exports leave internal exchanges out, so add it to the file";
/// The same holds for an exclusive queue.
const UNLISTED_QUEUE_ADVICE: &str = "exports leave exclusive queues out, and their clients bind them again";

/// One run through the topologies of a file.
pub(super) struct Pass<'a> {
    pub broker: &'a Management,
    /// It is a dry run unless this says `applied`.
    pub report: Report,
}

impl Pass<'_> {
    /// Declares a topology, adds the results to the report, and returns the items that the broker accepted.
    pub(super) async fn declare(&mut self, topology: &Topology) -> Result<Option<Topology>, Failure> {
        let host = &topology.virtual_host;
        let empty = Topology { virtual_host: host.clone(), ..Topology::default() };
        if let Some(reason) = self.check_host(&empty).await? {
            self.report.not_imported.push(Omission::new("virtual host", host, "", reason));
            return Ok(None);
        }

        let mut accepted = empty.clone();
        let mut rejected = BTreeSet::new();
        for batch in topology.exchanges.chunks(BATCH_ITEMS) {
            let results = self.send(&Topology { exchanges: batch.to_vec(), ..empty.clone() }).await?;
            for (exchange, result) in batch.iter().zip(results.exchanges) {
                match self.report.exchanges.add(result) {
                    Ok(()) => accepted.exchanges.push(exchange.clone()),
                    Err(reason) => {
                        rejected.insert((ChannelKind::Exchanges, exchange.name.as_str()));
                        self.report.not_imported.push(Omission::new("exchange", &exchange.name, host, reason));
                    }
                }
            }
        }

        for batch in topology.queues.chunks(BATCH_ITEMS) {
            let results = self.send(&Topology { queues: batch.to_vec(), ..empty.clone() }).await?;
            for (queue, result) in batch.iter().zip(results.queues) {
                match self.report.queues.add(result) {
                    Ok(()) => accepted.queues.push(queue.clone()),
                    Err(reason) => {
                        rejected.insert((ChannelKind::Queues, queue.name.as_str()));
                        self.report.not_imported.push(Omission::new("queue", &queue.name, host, reason));
                    }
                }
            }
        }

        let (orphans, bindings): (Vec<_>, Vec<_>) =
            topology.bindings.iter().cloned().partition(|it| ends(it).iter().any(|end| rejected.contains(end)));
        for binding in &orphans {
            self.omit_binding(binding, host, "one of its ends is not imported".to_owned());
        }
        accepted.bindings = self.bind(&accepted, &bindings).await?;
        Ok(Some(accepted))
    }

    /// Returns the bindings that the broker accepted. A dry run has created none of their ends, so it repeats them.
    async fn bind(&mut self, declared: &Topology, all: &[TopologyBinding]) -> Result<Vec<TopologyBinding>, Failure> {
        let host = &declared.virtual_host;
        let exchanges: BTreeMap<_, _> = declared.exchanges.iter().map(|it| (it.name.as_str(), it)).collect();
        let queues: BTreeMap<_, _> = declared.queues.iter().map(|it| (it.name.as_str(), it)).collect();

        let is_unlisted_exchange = |(kind, name): (ChannelKind, &str)| {
            kind == ChannelKind::Exchanges && !name.starts_with("amq.") && !exchanges.contains_key(name)
        };
        let is_unlisted_queue =
            |(kind, name): (ChannelKind, &str)| kind == ChannelKind::Queues && !queues.contains_key(name);

        let mut accepted = Vec::new();
        for batch in all.chunks(BATCH_ITEMS) {
            let mut request = Topology { virtual_host: host.clone(), bindings: batch.to_vec(), ..Topology::default() };
            for (kind, name) in batch.iter().filter(|_| !self.report.applied).flat_map(ends).collect::<BTreeSet<_>>() {
                if kind == ChannelKind::Queues {
                    request.queues.extend(queues.get(name).copied().cloned());
                } else {
                    request.exchanges.extend(exchanges.get(name).copied().cloned());
                }
            }

            for (binding, result) in batch.iter().zip(self.send(&request).await?.bindings) {
                match self.report.bindings.add(result) {
                    Ok(()) => accepted.push(binding.clone()),
                    Err(reason) if ends(binding).into_iter().any(is_unlisted_exchange) => {
                        self.omit_binding(binding, host, format!("{reason}; {UNLISTED_EXCHANGE_ADVICE}"));
                    }
                    Err(reason) if ends(binding).into_iter().any(is_unlisted_queue) => {
                        self.omit_binding(binding, host, format!("{reason}; {UNLISTED_QUEUE_ADVICE}"));
                    }
                    Err(reason) => self.omit_binding(binding, host, reason),
                }
            }
        }
        Ok(accepted)
    }

    fn omit_binding(&mut self, binding: &TopologyBinding, host: &str, reason: String) {
        let what = format!("binding from '{}' to '{}' with the key", binding.source, binding.destination);

        self.report.not_imported.push(Omission::new(&what, &binding.routing_key, host, reason));
    }

    /// Returns why the broker rejects the virtual host of an empty topology, if it does.
    async fn check_host(&self, empty: &Topology) -> Result<Option<String>, Failure> {
        match self.send(empty).await {
            Ok(_) => Ok(None),
            Err(RequestError::Rejected(problem)) if problem.errors.iter().any(|it| it.pointer == "/virtualHost") => {
                Ok(problem.errors.into_iter().next().map(|error| error.detail))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn send(&self, topology: &Topology) -> Result<TopologyResults, RequestError> {
        self.broker.send(Method::POST, &format!("/api/v1/topology?dryRun={}", !self.report.applied), topology).await
    }
}

fn ends(binding: &TopologyBinding) -> [(ChannelKind, &str); 2] {
    [(ChannelKind::Exchanges, &binding.source), (binding.destination_kind, &binding.destination)]
}
