//! Starts a node together with its management layer.

#[cfg(test)]
mod arrival_tests;
#[cfg(test)]
mod kafka_tests;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_node::{Node, OpenedNode, StartError};
use kubemq_policy::access::Access;

use crate::backup::{BackupSchedule, ScheduledBackups, run_backups};
use crate::browse::Browser;
use crate::definitions::Definitions;
use crate::inventory::ReportCache;
use crate::jobs::run_jobs;
use crate::scan::Scanner;
use crate::scan::census::Census;
use crate::schedules::{Schedule, Schedules};
use crate::{hold, quotas, rules, users};

/// The settings of the management layer.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The access policy that the creators of jobs are subject to while their jobs run.
    pub access: Access,
    /// The schedules of the configuration file at start-up. See [`Schedules::file`] for later changes.
    pub schedules: Vec<Schedule>,
    /// Whether the node puts the broker on hold.
    pub starts_on_hold: bool,
    /// Whether only this node starts on hold. The caller ends that hold, or [extends](hold::extend_to_cluster) it.
    pub starts_on_local_hold: bool,
    /// When backups are saved into the bucket.
    pub backups: BackupSchedule,
}

/// The state of one node's management layer. Clones share it.
#[derive(Clone)]
pub struct Management {
    /// Limits the searches and job previews that run at the same time.
    pub scanner: Scanner,
    /// Counts the dead letters of bindings.
    pub census: Census,
    /// Reads messages and audit records.
    pub browser: Browser,
    /// Collects what the nodes report about their channels and clients.
    pub reports: ReportCache,
    /// The channel rules.
    pub rules: Definitions,
    /// The quotas.
    pub quotas: Definitions,
    /// The schedules.
    pub schedules: Schedules,
    /// The users.
    pub users: Definitions,
    /// The grants of user groups.
    pub user_groups: Definitions,
    /// The scheduled backups.
    pub backups: ScheduledBackups,
}

impl Management {
    /// Starts a node with the tasks that run jobs, schedules and backups. They stop with the node.
    ///
    /// # Errors
    ///
    /// As [`OpenedNode::start`].
    pub fn start(mut node: OpenedNode, options: Options) -> BoxFuture<'static, Result<(Node, Self), StartError>> {
        let gateway = node.gateway().clone();
        let rules = rules::definitions(&gateway);
        let quotas = quotas::definitions(&gateway);
        let schedules = Schedules::new(gateway.clone(), options.schedules);

        node.add_task("jobs", run_jobs(gateway.clone(), options.access).boxed());
        node.add_task("schedules", schedules.clone().run().boxed());
        if options.starts_on_hold {
            node.add_task("hold", hold::start(&gateway).boxed());
        } else if options.starts_on_local_hold {
            gateway.catalog().set_local_hold(true);
        }
        if let Some(bucket) = gateway.bucket() {
            node.add_task("backups", run_backups(gateway.clone(), bucket.clone(), options.backups).boxed());
        }
        if !node.is_standalone() {
            node.add_task("shared-rules", rules::publish_and_compare(rules.clone(), gateway.clone()).boxed());
            let publishing = schedules.definitions.clone().publish_file(schedules.file.subscribe());
            node.add_task("shared-schedules", publishing.boxed());
        }

        let backups = ScheduledBackups::new(&gateway, options.backups);
        let users = users::definitions(&gateway);
        let user_groups = users::group_definitions(&gateway);
        let scanner = Scanner::default();
        let browser = Browser::new(scanner.clone());
        let management = Self {
            scanner,
            browser,
            census: Census::default(),
            reports: ReportCache::default(),
            rules,
            quotas,
            schedules,
            users,
            user_groups,
            backups,
        };
        Box::pin(async { Ok((node.start().await?, management)) })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use kubemq_node::NodeResources;
    use kubemq_raft::network::NoPeers;
    use kubemq_runtime::Runtime;
    use kubemq_storage::fs::MemoryDisk;
    use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};

    use super::*;

    pub(crate) fn options() -> kubemq_node::Options {
        kubemq_node::Options::new("/data")
    }

    /// Starts a standalone node in memory.
    pub(crate) async fn start(disk: &MemoryDisk) -> (Node, Management) {
        start_with(options(), Options::default(), disk).await
    }

    pub(crate) async fn start_with(
        node: kubemq_node::Options,
        options: Options,
        disk: &MemoryDisk,
    ) -> (Node, Management) {
        Management::start(open(node, disk).await, options).await.unwrap()
    }

    pub(crate) async fn open(node: kubemq_node::Options, disk: &MemoryDisk) -> OpenedNode {
        let runtime = Runtime::real();
        let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime);
        let resources = NodeResources { runtime, disk: Arc::new(disk.clone()), peers: Arc::new(NoPeers), index };
        Node::open(node, resources).await.unwrap()
    }

    pub(crate) async fn wait_until(condition: impl AsyncFn() -> bool) {
        let clock = Runtime::real().clock;
        let waiting = async {
            while !condition().await {
                clock.sleep(Duration::from_millis(5)).await;
            }
        };
        clock.timeout(Duration::from_secs(60), waiting).await.unwrap();
    }
}
