//! One round of probes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use kubemq_raft::PeerError;

use super::{Discovery, Report};

/// The outcome of each probe, by address.
#[derive(Clone, Debug, Default)]
pub struct Survey(pub(super) BTreeMap<String, Result<Report, PeerError>>);

impl Survey {
    /// Probes the addresses, and then the leaders that are named by those nodes that `is_relevant` accepts. Only
    /// addresses that `may_dial` accepts are probed.
    pub async fn take(
        discovery: &dyn Discovery,
        addresses: BTreeSet<String>,
        may_dial: impl Fn(&str) -> bool + Send + Sync,
        is_relevant: impl Fn(&Report) -> bool + Send,
    ) -> Self {
        let mut survey = Self::default();
        survey.probe(discovery, addresses, &may_dial).await;
        let relevant = survey.reports().filter(|(_, report)| is_relevant(report));
        let leaders = relevant.map(|(_, report)| report.leader.clone()).collect();
        survey.probe(discovery, leaders, &may_dial).await;
        survey
    }

    async fn probe(
        &mut self,
        discovery: &dyn Discovery,
        mut addresses: BTreeSet<String>,
        may_dial: &(dyn Fn(&str) -> bool + Send + Sync),
    ) {
        addresses.retain(|address| !address.is_empty() && may_dial(address) && !self.0.contains_key(address));
        let outcomes = join_all(addresses.iter().map(|address| discovery.probe(address))).await;
        self.0.extend(addresses.into_iter().zip(outcomes));
    }

    /// Returns the nodes that responded, each with its address.
    pub fn reports(&self) -> impl Iterator<Item = (&str, &Report)> + Clone {
        self.0.iter().filter_map(|(address, outcome)| Some((address.as_str(), outcome.as_ref().ok()?)))
    }

    /// Returns the addresses that did not respond, each with the error.
    pub fn failures(&self) -> impl Iterator<Item = (&str, &PeerError)> {
        self.0.iter().filter_map(|(address, outcome)| Some((address.as_str(), outcome.as_ref().err()?)))
    }

    /// Returns why this node cannot work with one that runs an old release, if there is one.
    pub(super) fn incompatibility(&self) -> Option<&str> {
        self.failures().find_map(|(_, error)| match error {
            PeerError::Rejected(reason) => Some(reason.as_str()),
            _ => None,
        })
    }

    /// Returns the report from an address.
    pub(super) fn at(&self, address: &str) -> Option<&Report> {
        self.0.get(address)?.as_ref().ok()
    }
}
