//! Explains why a cluster has no leader.
//!
//! `kubemq cluster recover` can lose messages and split a cluster, so it is mentioned only if no election can succeed.

use super::Report;
use super::survey::Survey;

const MAJORITY_MISSING: &str = "the cluster has no leader; a majority of its members must be running (if they are lost \
     for good, see `kubemq cluster recover --help`)";
const MAJORITY_RUNNING: &str = "this node has no leader yet, although a majority of the members is running; if that \
     lasts, check their disks and that each can connect to the others";

/// Returns the explanation for a node with the report `own`.
pub(super) fn no_leader<'a>(own: &Report, survey: &'a Survey) -> &'a str {
    if let Some(reason) = survey.incompatibility() {
        return reason;
    }

    let reports = survey.reports().map(|(_, report)| report).chain([own]);
    // An empty node, or one on an old copy, does not know the members itself.
    let members = reports.clone().map(|report| &report.members).max_by_key(|members| members.len());
    let mut running = 0;
    let mut missing = 0;
    for (id, _) in members.into_iter().flatten() {
        match reports.clone().find(|report| report.node == *id) {
            Some(report) if report.is_replica => {}
            Some(_) => running += 1,
            None => missing += 1,
        }
    }
    if missing > 0 && missing >= running { MAJORITY_MISSING } else { MAJORITY_RUNNING }
}
