//! Finds what needs an operator's attention, and says it in plain words.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_api::{BindingStatus, ChannelKind, Cluster, Finding, FindingCode, Severity};
use kubemq_broker::Kind;
use kubemq_connectors::engine::{DROPPED_EVENT, HELD_MESSAGE};
use kubemq_formats::names::is_forward_queue;
use kubemq_management::definitions::reload_errors;
use kubemq_management::inventory::{ChannelFigures, Oldest, Reports};
use kubemq_management::schedules::ScheduleState;
use kubemq_policy::rules::{Exemption, Rule};
use kubemq_port_kafka::{GroupUsage, Usage};
use kubemq_runtime::UnixNanos;
use kubemq_schema::quantities::format_size;
use kubemq_status::report::NodeReport;
use kubemq_status::{Quarantine, RESYNCING};

use super::Call;
use super::call::NodeNames;
use super::channel_list::ChannelsView;
use super::cluster::HEALTHY;
use super::transactions::{BEHIND_TRANSACTION, BLOCKER_ADVICE};
use crate::describe::{counted, finding};

/// The max number of channels or bindings that are named for one kind of problem.
pub(super) const MAX_SUBJECTS: usize = 5;
/// How long messages may wait without a consumer before that is reported.
const MAX_UNATTENDED_AGE: Duration = Duration::from_secs(60);
/// How long the worker threads may be fully busy before that is reported.
const MAX_SATURATION: Duration = Duration::from_secs(10);
/// How long the nodes may take to list their bindings. It outlasts the wait for a silent node, so that the others count.
const BINDINGS_TIMEOUT: Duration = Duration::from_secs(4);

/// Reports Kafka groups at 80% of a limit, or of the half of it that one topic can get.
pub(super) fn of_kafka_groups(usage: GroupUsage) -> Vec<Finding> {
    let limits = [
        (usage.active, 80, "Kafka groups with members", "Stop the consumers that are not needed."),
        (usage.stored, 40, "Kafka groups", "One topic gets half, so delete unused groups or reuse group ids."),
        (
            usage.offset_bytes,
            40,
            "The offsets of Kafka groups",
            "One topic gets half, so delete unused groups or raise `limits.index`.",
        ),
    ];

    let mut findings = Vec::new();
    for (Usage { used, limit }, threshold, what, advice) in limits {
        let percent = used * 100 / limit.max(1);
        if percent >= threshold {
            let summary = format!("{what} are at {percent}% of their limit.");
            findings.push(finding(FindingCode::TooManyGroups, Severity::Warning, summary, advice));
        }
    }
    findings
}

pub(super) fn of_cluster(cluster: &Cluster, reports: &Reports, names: &NodeNames) -> Vec<Finding> {
    let mut findings = Vec::new();
    if cluster.leader.is_none() {
        let summary = "The cluster has no leader, so it cannot store or deliver queue messages.".to_owned();
        let advice = "Start a majority of the nodes, and check that they can reach each other.";
        findings.push(finding(FindingCode::NoLeader, Severity::Error, summary, advice));
    }
    for member in cluster.members.iter().filter(|member| member.health != HEALTHY) {
        let advice = match cluster.tolerated_failures {
            _ if cluster.standalone => "Check its disk and its log: it stores nothing until this is resolved.",
            _ if member.health.starts_with(RESYNCING) => {
                "Keep the other nodes running until it has copied the data. If attempts fail, remove their cause."
            }
            0 if cluster.leader.is_some() => "Bring it back soon: if another node fails, writes stop.",
            _ => "Check its log, and start it if it is down.",
        };
        let summary = format!("Node {} is not healthy: {}.", member.name, member.health);
        let found = finding(FindingCode::UnhealthyNode, Severity::Warning, summary, advice);
        findings.push(Finding { subject: Some(member.name.clone()), ..found });
    }
    for (node, report) in reports.latest() {
        findings.extend(of_capacity(names.of(*node), report));
        findings.extend(of_workers(names.of(*node), report));
        findings.extend(of_diverged_data(&names.of(*node), report));
    }
    if cluster.on_hold {
        let summary = "The broker is on hold, so bindings, schedules, jobs, retention and expiry are suspended.";
        let advice = "Run `kubemq cluster resume` unless this is a drill or a copy.";
        findings.push(finding(FindingCode::OnHold, Severity::Warning, summary.to_owned(), advice));
    }
    findings.extend(cluster.differences.iter().map(|difference| {
        let advice = "Give it the same value on all nodes.";
        finding(FindingCode::SettingsDiffer, Severity::Warning, format!("The setting {difference}."), advice)
    }));
    findings
}

/// Reports that this node was removed. The leader's view of the members does not show that.
pub(super) fn of_removal(call: &Call) -> Option<Finding> {
    let summary = "This node was removed from its cluster, and serves no clients.";
    let advice = "Stop it, or add it again with `kubemq cluster add`.";

    call.shared
        .admission
        .is_removed()
        .then(|| finding(FindingCode::UnhealthyNode, Severity::Error, summary.to_owned(), advice))
}

/// Reports the most urgent lack of disk space, inodes or memory on a node.
fn of_capacity(name: String, report: &NodeReport) -> Option<Finding> {
    let free_inodes = "Delete other programs' files from its file system (see `df -i`), or grow it.";
    let free_space = "Grow its disk, consume or purge the largest queues, or keep fewer stored events with `kubemq rules \
                      set events_store NAME maxBytes=SIZE`, which measures them before compression.";

    let (severity, problem, advice) = match report.disk_free {
        _ if report.is_disk_full && report.lacks_inodes => {
            (Severity::Error, "has no space for sends: its disk has no inodes left".to_owned(), free_inodes)
        }
        _ if report.is_disk_full && !report.quarantines.is_empty() => {
            let paths: Vec<&str> = report.quarantines.iter().map(|quarantine| quarantine.path.as_str()).collect();
            let problem =
                format!("has no space for sends: its disk is full, and holds old files in {}", paths.join(" and "));
            (Severity::Error, problem, "Move those files to another disk, or grow this one.")
        }
        _ if report.is_disk_full => {
            (Severity::Error, "has no space for sends: its disk is full".to_owned(), free_space)
        }
        _ if report.is_index_full => (
            Severity::Error,
            "rejects sends: its index has reached the memory limit".to_owned(),
            "Raise `limits.index`, or consume or purge the longest queues. Stored events fill it only while they are not \
             packed: check `store.packAfter`.",
        ),
        _ if report.is_full_of_keys => (
            Severity::Error,
            "rejects sends with a key or a priority: keys have reached their memory limit".to_owned(),
            "Raise `limits.keys`, shorten `dedupWindow`, or consume the queues that have such messages.",
        ),
        _ if report.holds_back_delayed => (
            Severity::Warning,
            "delivers delayed messages late in queues with many unread ones: its index is half full".to_owned(),
            "Consume or purge the queues with many delayed messages, or raise `limits.index`.",
        ),
        Some(free) if report.is_disk_low => {
            (Severity::Warning, format!("has only {} of disk space left", format_size(free >> 20 << 20)), free_space)
        }
        _ if report.lacks_inodes => (Severity::Warning, "has few inodes left on its disk".to_owned(), free_inodes),
        _ => return None,
    };

    let summary = format!("Node {name} {problem}.");
    Some(Finding { subject: Some(name), ..finding(FindingCode::DiskFull, severity, summary, advice) })
}

fn of_workers(name: String, report: &NodeReport) -> Option<Finding> {
    if report.workers_saturated_for < MAX_SATURATION {
        return None;
    }

    let seconds = report.workers_saturated_for.as_secs();
    let summary =
        format!("The worker threads of node {name} have been fully busy for {seconds} s, so calls wait for them.");
    let advice = "Give it more cores and raise `workerThreads` or `workers.maxThreads` if you have set them, send in \
                  batches, or connect some clients to other nodes.";
    Some(Finding { subject: Some(name), ..finding(FindingCode::WorkersSaturated, Severity::Warning, summary, advice) })
}

/// Reports each directory in which a node has set aside a log that differs from the cluster's.
fn of_diverged_data(name: &str, report: &NodeReport) -> Vec<Finding> {
    let describe = |Quarantine { path, .. }: &Quarantine| {
        let summary =
            format!("Node {name} has set aside {path}, which may hold acknowledged messages that the cluster lacks.");
        let advice = format!(
            "On that node, save them with `kubemq doctor export --data {} > messages.jsonl`. Then delete the directory.",
            shell_word(path)
        );
        Finding {
            subject: Some(name.to_owned()),
            ..finding(FindingCode::DivergedData, Severity::Error, summary, &advice)
        }
    };

    report.quarantines.iter().filter(|quarantine| quarantine.has_diverged).map(describe).collect()
}

/// Quotes text for a shell, if it needs that.
fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Reports the two nodes whose clocks differ most, if they differ too much.
pub(super) fn of_clocks(call: &Call, names: &NodeNames) -> Option<Finding> {
    let skew = call.gateway.status().health().clock_skew();
    skew.is_excessive().then(|| {
        let ahead = names.of(skew.ahead);
        let behind = names.of(skew.behind);
        let seconds = skew.amount.as_secs_f64();
        let summary = format!("The clock of node {ahead} is {seconds:.0} s ahead of that of node {behind}.");
        let advice = "Synchronize the clocks: until then, timestamps and schedules depend on which node leads.";
        finding(FindingCode::ClocksDiffer, Severity::Warning, summary, advice)
    })
}

/// Reports the certificates that have expired or soon will.
pub(super) fn of_certificates(reports: &Reports, names: &NodeNames, now: UnixNanos) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, report) in reports.latest() {
        for expiry in report.certificates.iter().filter(|expiry| expiry.needs_renewal(now)) {
            let name = names.of(*node);
            let severity = if expiry.has_expired(now) { Severity::Error } else { Severity::Warning };
            let summary = format!("On node {name}, {}.", expiry.describe(now));
            let advice = "Renew it: new connections fail with an expired certificate. A changed file is reloaded.";
            let found = finding(FindingCode::CertificateExpiring, severity, summary, advice);
            findings.push(Finding { subject: Some(name), ..found });
        }
    }
    findings
}

/// Reports configuration files that could not be reloaded, and members whose files have other rules or schedules
/// than this node's.
pub(super) fn of_files(call: &Call, names: &NodeNames) -> Vec<Finding> {
    let gateway = &call.gateway;
    let mut findings = Vec::new();
    for ((node, list), error) in reload_errors::of_members(&gateway.catalog(), &call.shared.setup.keys.lists) {
        let name = names.of(node);
        // The error may quote any part of the file.
        let cause = if call.is_admin() { error.as_str() } else { "see its log" };
        let summary = format!("Node {name} could not reload `{list}` and keeps those that it has: {cause}.");
        let advice = "Correct the file; the node reloads it by itself. Until then a restart fails or, with \
            `connectors.skipInvalid`, leaves out the invalid bindings.";
        let found = finding(FindingCode::ReloadFailed, Severity::Warning, summary, advice);
        findings.push(Finding { subject: Some(name), ..found });
    }
    // The members' bindings may differ, because that is how a binding is placed on certain nodes.
    let compared = [
        (
            &call.management.rules,
            "`channels` rules",
            "Give all nodes the same rules: until then, a message's treatment depends on the node.",
        ),
        (
            &call.management.schedules.definitions,
            "`schedules`",
            "Give all nodes the same schedules: until then, only those in the leader's file fire.",
        ),
    ];
    for (definitions, list, advice) in compared {
        let others = names.of_all(&definitions.view().members_that_differ()).join(", ");
        if !others.is_empty() {
            let own = names.of(gateway.node_id());
            let summary = format!("The {list} in the file of node {own} differ from those of {others}.");
            findings.push(finding(FindingCode::SettingsDiffer, Severity::Warning, summary, advice));
        }
    }
    findings
}

/// Reports the rules that cannot act on the dead letters in their queues, or before an upgrade is finalized.
pub(super) fn of_rules(call: &Call) -> Vec<Finding> {
    let all = call.gateway.state().rules().current();
    let report = |exemption: &Exemption| {
        let summary = format!("The {}.", exemption.problem());
        let advice = format!("Instead, {}.", exemption.advice());
        let subject = Some(exemption.queue.clone()).filter(|queue| !queue.contains(['*', '>']));

        let found = finding(FindingCode::RuleCannotAct, Severity::Warning, summary, &advice);
        Finding { subject, kind: Some(ChannelKind::Queues), ..found }
    };

    let report_early = |rule: &Rule| {
        let summary = format!(
            "The rule {}/{} has settings that do not take full effect until the upgrade is finalized.",
            rule.kind().name(),
            rule.pattern()
        );
        let advice = "Upgrade all nodes, and remove `cluster.protocol` if it is set.";
        finding(FindingCode::RuleCannotAct, Severity::Warning, summary, advice)
    };

    let exempt = all.exemptions().iter().filter(|exemption| super::rules::may_see(call, exemption));
    let early = all.awaiting_upgrade(call.gateway.catalog().documents().level());
    let early = early.filter(|rule| call.session.may_see(rule.kind(), rule.pattern()));
    exempt.map(report).chain(early.map(report_early)).collect()
}

/// Reports the schedules that cannot fire, or may not fire as their authors expect.
pub(super) fn of_schedules(call: &Call) -> Vec<Finding> {
    let all = call.management.schedules.all().into_iter();
    let visible = all.filter(|view| call.session.may_see(view.schedule.kind(), &view.schedule.spec().channel));
    let mut findings = Vec::new();
    for view in visible {
        let name = view.schedule.name();
        let mut report = |code, summary, advice| {
            findings
                .push(Finding { subject: Some(name.to_owned()), ..finding(code, Severity::Warning, summary, advice) });
        };
        if let ScheduleState::Waiting(reason) = &view.state {
            let summary = format!("Schedule {name} is waiting: {reason}.");
            report(FindingCode::ScheduleWaiting, summary, "Fix the cause; the schedule retries by itself.");
        }
        if let Some(warning) = &view.warning {
            let summary = format!("Schedule {name}: {warning}.");
            report(FindingCode::ScheduleWarning, summary, "Check that its ticks are the ones that you expect.");
        }
    }
    findings
}

/// Keeps the first findings of each code, and adds one that counts the rest. `omitted` counts those that were left out
/// before.
pub(super) fn shorten(findings: Vec<Finding>, mut omitted: BTreeMap<FindingCode, u64>) -> Vec<Finding> {
    let mut kept: Vec<Finding> = Vec::new();
    for found in findings {
        if kept.iter().filter(|other| other.code == found.code).count() < MAX_SUBJECTS {
            kept.push(found);
        } else {
            *omitted.entry(found.code).or_default() += 1;
        }
    }
    for (code, count) in omitted {
        let Some(last) = kept.iter().rposition(|found| found.code == code) else { continue };
        let summary = format!("Not listed: {} of this kind.", counted(count, "more problem"));
        let rest = finding(code, kept[last].severity, summary, "They appear here as the others are resolved.");
        kept.insert(last + 1, Finding { kind: kept[last].kind, omitted: Some(count), ..rest });
    }
    kept
}

/// Reports the bindings that should move messages and do not.
pub(super) async fn of_bindings(call: &Call) -> Vec<Finding> {
    let listing = Box::pin(super::bindings::visible(call));
    let timeout = call.gateway.time().stretch(BINDINGS_TIMEOUT);
    let Ok(Ok(bindings)) = call.gateway.runtime().clock.timeout(timeout, listing).await else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    for binding in &bindings.items {
        findings.extend(of_binding(&binding.name, &binding.status));
        findings.extend(binding.status.missed_offsets.map(|count| of_missed_offsets(&binding.name, count)));
    }
    findings
}

fn of_missed_offsets(name: &str, count: u64) -> Finding {
    let summary = format!("Binding {name} missed {} that its source had already deleted.", counted(count, "offset"));
    let advice = "The mirrors lack those records, and the log names them. Raise the retention at the source.";

    let found = finding(FindingCode::MessagesDropped, Severity::Warning, summary, advice);
    Finding { subject: Some(name.to_owned()), ..found }
}

fn of_binding(name: &str, status: &BindingStatus) -> Option<Finding> {
    let error = status.error.as_ref()?.trim_end_matches('.');
    let (code, summary, advice) = match status.state.as_str() {
        "running" if error.starts_with(DROPPED_EVENT) => (
            FindingCode::MessagesDropped,
            format!("Binding {name} {error}."),
            "It is lost. Remove `on_error: skip` to keep such events.",
        ),
        "running" | "paused" | "idle" => return None,
        "waiting" if error.contains(BEHIND_TRANSACTION) => {
            (FindingCode::BindingWaiting, format!("Binding {name} is not moving messages: {error}."), BLOCKER_ADVICE)
        }
        "waiting" if error.contains(HELD_MESSAGE) => (
            FindingCode::BindingWaiting,
            format!("Binding {name} is waiting: {error}."),
            "Fix the cause, and the binding resumes by itself. If the message is at fault, skip it.",
        ),
        "invalid" => (
            FindingCode::BindingWaiting,
            format!("Binding {name} is invalid: {error}."),
            "Correct its definition. Until then it does not run, and stored messages wait.",
        ),
        "failing" => (
            FindingCode::BindingWaiting,
            format!("Binding {name} is failing: {error}."),
            "Fix the cause. Stored messages wait from the next rejection on.",
        ),
        _ => (
            FindingCode::BindingWaiting,
            format!("Binding {name} is not moving messages: {error}."),
            "Fix the cause; the binding retries by itself, and stored messages wait.",
        ),
    };
    Some(Finding { subject: Some(name.to_owned()), ..finding(code, Severity::Warning, summary, advice) })
}

/// The longest of the queues that are paused and of those that hold dead letters, and all that have no consumer.
#[derive(Default)]
pub(super) struct Suspects {
    paused: Vec<ChannelFigures>,
    dead_letters: Vec<ChannelFigures>,
    unattended: Vec<(Oldest, Unattended)>,
    /// The queues whose messages wait to be forwarded to a dead-letter exchange.
    forwarding: Vec<(Oldest, Unattended)>,
    /// How many others are left out.
    pub(super) omitted: BTreeMap<FindingCode, u64>,
}

/// A queue that has messages and no consumer.
struct Unattended {
    name: Arc<str>,
    waiting: u64,
}

/// A worker that holds a lease need not be connected, and a queue that may deliver nothing needs no consumer.
fn lacks_consumers(queue: &ChannelFigures) -> bool {
    let is_attended = queue.activity.consumers > 0 || queue.backlog.leases > 0;

    queue.waiting > 0 && !is_attended && !queue.backlog.is_only_limited(queue.activity.in_flight, false)
}

impl Suspects {
    pub(super) fn consider(&mut self, channel: ChannelFigures) {
        let (code, longest) = match channel.kind {
            Kind::Queue if channel.is_paused => (FindingCode::QueuePaused, &mut self.paused),
            Kind::Queue if is_forward_queue(&channel.name) => {
                let queue = Unattended { name: channel.name, waiting: channel.waiting };
                return self.forwarding.extend(channel.oldest.map(|oldest| (oldest, queue)));
            }
            Kind::Queue if channel.dead_letters > 0 => (FindingCode::DeadLetters, &mut self.dead_letters),
            Kind::Queue if lacks_consumers(&channel) => {
                let queue = Unattended { name: channel.name, waiting: channel.waiting };
                return self.unattended.extend(channel.oldest.map(|oldest| (oldest, queue)));
            }
            _ => return,
        };
        longest.insert(longest.partition_point(|other| other.waiting >= channel.waiting), channel);
        if longest.len() > MAX_SUBJECTS {
            longest.pop();
            *self.omitted.entry(code).or_default() += 1;
        }
    }

    /// `now` is in nanoseconds since the Unix epoch.
    pub(super) async fn findings(&mut self, view: &ChannelsView, now: u64) -> Vec<Finding> {
        let about = |queue: &str, code, summary, advice| Finding {
            subject: Some(queue.to_owned()),
            kind: Some(ChannelKind::Queues),
            ..finding(code, Severity::Warning, summary, advice)
        };
        let mut findings = Vec::new();
        for queue in &self.paused {
            let summary = format!("Queue {} is paused and holds {}.", queue.name, counted(queue.waiting, "message"));
            findings.push(about(
                &queue.name,
                FindingCode::QueuePaused,
                summary,
                "Resume it when its consumers may go on.",
            ));
        }
        for queue in &self.dead_letters {
            let summary = format!("Queue {} holds {}.", queue.name, counted(queue.dead_letters, "dead letter"));
            findings.push(about(
                &queue.name,
                FindingCode::DeadLetters,
                summary,
                "See why they failed, then redrive or delete them.",
            ));
        }
        let scope = if view.inventory.reports.missing.is_empty() { "" } else { " on the nodes that respond" };
        let limit = now.saturating_sub(MAX_UNATTENDED_AGE.as_nanos() as u64);
        let old = view.inventory.stored_before(limit, std::mem::take(&mut self.unattended)).await;
        for Unattended { name, waiting } in old.iter().take(MAX_SUBJECTS) {
            let summary = format!("Queue {name} has {} and no consumer{scope}.", counted(*waiting, "message"));
            findings.push(about(name, FindingCode::NoConsumers, summary, "Check that its consumers are running."));
        }
        if old.len() > MAX_SUBJECTS {
            self.omitted.insert(FindingCode::NoConsumers, (old.len() - MAX_SUBJECTS) as u64);
        }

        for Unattended { name, waiting } in
            view.inventory.stored_before(limit, std::mem::take(&mut self.forwarding)).await
        {
            let summary = format!("Queue {name} could not forward {} for a minute.", counted(waiting, "dead letter"));
            let advice =
                "Check for a full target queue, quota, disk or index, and for a hold. Forwarding resumes by itself.";
            findings.push(about(&name, FindingCode::ForwardingStuck, summary, advice));
        }
        findings
    }
}
