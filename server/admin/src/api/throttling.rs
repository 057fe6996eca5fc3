//! Which clients the quotas throttle, on any node.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_api::{Finding, FindingCode, Severity, Throttling};
use kubemq_management::inventory::Reports;
use kubemq_management::quotas::may_see_throttling;
use kubemq_status::report::ThrottledClient;

use super::Call;
use super::findings::MAX_SUBJECTS;
use crate::describe::finding;

const ADVICE: &str = "Have the clients send less or in smaller batches, or use fewer connections. Or raise the limit with \
                      `kubemq quotas set`.";

/// Returns the throttled clients that the caller may see.
pub(super) fn visible(call: &Call, reports: &Reports) -> Vec<Throttling> {
    let caller = &call.session.caller;
    let viewer = caller.identity.client().unwrap_or_default();
    let names = call.node_names();

    let mut all = Vec::new();
    for (node, report) in &reports.nodes {
        let visible = report.throttled.iter().filter(|it| may_see_throttling(it, viewer, &caller.access));
        all.extend(visible.map(|throttled| describe(throttled, names.of(*node))));
    }
    all
}

pub(super) fn describe(throttled: &ThrottledClient, node: String) -> Throttling {
    let ThrottledClient { client, quota, limit, is_rejected } = throttled.clone();

    Throttling { client, node, quota, limit, rejected: is_rejected }
}

/// Reports each limit that throttles clients.
pub(super) fn findings(call: &Call, reports: &Reports) -> Vec<Finding> {
    let all = visible(call, reports);
    let mut by_limit = BTreeMap::<(&str, &str), Vec<&Throttling>>::new();
    for throttling in &all {
        by_limit.entry((&throttling.quota, &throttling.limit)).or_default().push(throttling);
    }

    let mut findings = Vec::new();
    for ((quota, limit), throttled) in by_limit {
        let clients = list(&throttled.iter().map(|it| it.client.as_str()).collect());
        let is_rejected = throttled.iter().any(|it| it.rejected);
        let severity = if is_rejected { Severity::Error } else { Severity::Warning };
        let effect = if is_rejected { "Calls were rejected" } else { "Sends were delayed" };

        let summary = format!("The {limit} of the quota {quota} throttles {clients}. {effect} in the last minute.");
        let found = finding(FindingCode::ClientsThrottled, severity, summary, ADVICE);
        findings.push(Finding { subject: Some(quota.to_owned()), ..found });
    }
    findings
}

fn list(clients: &BTreeSet<&str>) -> String {
    let named = clients.iter().copied().take(MAX_SUBJECTS).collect::<Vec<&str>>().join(", ");

    match clients.len().saturating_sub(MAX_SUBJECTS) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}
