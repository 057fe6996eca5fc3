//! `kubemq cluster recover`: makes a surviving node the only member of a new cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use kubemq_cli::output::{self, CommandOutcome, Failure};
use kubemq_management::backup::{self, Directory, Survivor};
use kubemq_node::membership::{Discovery as _, Identity, Topology};
use kubemq_peers::Sockets;
use kubemq_runtime::Runtime;
use kubemq_status::{CertificateExpiries, ProtectionStatus};

use super::doctor::recovery::removals_of_released;
use crate::cluster::{Cluster, PeerAuth, secret};
use crate::config::Config;
use crate::config::flags::Settings;
use crate::data_dir::{self, DataDir};
use crate::offline::{self, failure};

/// After the loss of a majority, make this stopped node the only member of a new cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq cluster recover --data /var/lib/kubemq
  kubemq cluster recover --config /etc/kubemq/config.yaml --yes

Use this only if most nodes have lost their data for good. If they are just
down, start them. Run it on the stopped survivor with the longest log, which
`kubemq doctor` prints, and with that node's flags and variables. Then start the
node as before, and the others with empty data directories.

Messages that only the lost nodes had are missing afterwards, even if they were
acknowledged. The command refuses to run while another node has a leader or a
longer log.

Exit codes: 0 success, 1 refused or failed, 2 usage error.")]
pub(crate) struct Recover {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    settings: Settings,
}

impl Recover {
    pub(crate) async fn execute(self, runtime: &Runtime) -> Result<CommandOutcome, Failure> {
        let (config, directory) = offline::load(self.settings, runtime)?;
        let directory = Arc::new(directory);
        let (_lock, survivor) = offline::on_thread(runtime, open(Arc::clone(&directory))).await?;
        let path = directory.data.display().to_string();
        if survivor.members.keys().eq([&survivor.node]) {
            output::line(format_args!("the node in {path} is already the only member of its cluster; start it"))?;
            return Ok(CommandOutcome::Done);
        }
        let Some(last) = survivor.last.filter(|_| !survivor.members.is_empty()) else {
            return Err(Failure::Failed(format!("{path} holds no log of a cluster; run this on a node that has data")));
        };
        check_peers(&config, &directory, &survivor).await?;
        output::note(format_args!(
            "This makes the node in {path} the only member of a new cluster. Its log ends at term {}, index {}. \
             Acknowledged messages that only the other nodes had will be missing.",
            last.term, last.index
        ));
        if survivor.has_released_bodies {
            output::note(format_args!(
                "This node did not finish a resync, so stored events that the others packed meanwhile may be missing too."
            ));
        }
        if !self.yes {
            output::confirm(format_args!("Continue?"))?;
        }
        let recovering = async move {
            let Directory { disk, data, runtime, .. } = &*directory;
            let mut removals = Vec::new();
            if survivor.has_released_bodies {
                removals = removals_of_released(disk, runtime, data).await.map_err(failure)?;
            }

            data_dir::write_format(&**disk, data).await.map_err(failure)?;
            backup::recover(&directory, &survivor, removals).await.map_err(failure)
        };
        let id = offline::on_thread(runtime, recovering).await?;
        output::line(format_args!(
            "recovered as cluster {id}. Start this node as before, and the others with empty data directories. Never \
             start the former members on their old directories: two of them would form a second cluster."
        ))?;
        if config.bucket.url.is_some() {
            output::line(offline::ADOPT_ADVICE)?;
        }
        if config.cluster.is_some_and(|cluster| cluster.plan.is_replica) {
            output::line(
                "This node is a replica, so add it to --peers on the others. Otherwise they form an empty cluster if \
                 they start before it, or if it cannot reach them.",
            )?;
        }
        Ok(CommandOutcome::Done)
    }
}

/// Locks the directory and reads its log.
async fn open(directory: Arc<Directory>) -> Result<(DataDir, Survivor), Failure> {
    let lock = DataDir::open_existing(Arc::clone(&directory.disk), directory.data.clone()).await.map_err(failure)?;
    Ok((lock, Survivor::read(&directory).await.map_err(failure)?))
}

/// Fails if a node that still runs makes the recovery unnecessary, or would lose more than is necessary.
async fn check_peers(config: &Config, directory: &Directory, survivor: &Survivor) -> Result<(), Failure> {
    let Directory { disk, data, runtime, .. } = directory;
    let cluster = match config.cluster.clone() {
        Some(cluster) => cluster,
        None => unconfigured(data_dir::cluster_name(&**disk, data).await.map_err(failure)?.unwrap_or_default()),
    };
    let stored = survivor.members.iter().filter(|(id, _)| **id != survivor.node).map(|(_, member)| &*member.address);
    let addresses: BTreeSet<String> =
        stored.chain(cluster.plan.others().map(|(_, at)| at)).map(str::to_owned).collect();
    kubemq_security::crypto_provider().install_default().ok();
    let secret = secret::load(
        &cluster.protection,
        &cluster.name,
        &CertificateExpiries::default(),
        &ProtectionStatus::default(),
        runtime,
    )
    .await
    .map_err(failure)?;
    let identity = Identity::load(Arc::clone(disk), data.clone(), runtime).await.map_err(failure)?;
    let sockets = cluster.into_sockets(identity, secret, runtime);
    let objections = join_all(addresses.iter().map(|address| objection(&sockets, address, survivor))).await;
    match objections.into_iter().flatten().next() {
        Some(objection) => Err(Failure::Failed(format!("{objection}; nothing was changed"))),
        None => Ok(()),
    }
}

/// Returns the settings for probing the members if the command was not given the cluster's settings.
fn unconfigured(name: String) -> Cluster {
    Cluster {
        election_timeout: kubemq_raft::ELECTION_TIMEOUT,
        name,
        plan: Topology { name: String::new(), nodes: [].into(), is_replica: false, founds_alone: false },
        address: ([0, 0, 0, 0], 0).into(),
        version: kubemq_broker::NEWEST_LEVEL,
        protection: PeerAuth::None,
        is_explicit: false,
    }
}

/// Returns why the node at an address stands in the way of a recovery, if it does.
async fn objection(sockets: &Sockets, address: &str, survivor: &Survivor) -> Option<String> {
    let report = match sockets.probe(address).await {
        Ok(report) => report,
        Err(error) if sockets.is_listening(address).await => {
            return Some(format!(
                "a node is running but cannot be asked whether it has a leader ({error}): stop it, or give this \
                 command the flags and variables of the server, including the cluster's secret"
            ));
        }
        Err(_) => return None,
    };
    let has_leader = report.is_confirmed_leader()
        || !report.leader.is_empty() && sockets.probe(&report.leader).await.is_ok_and(|it| it.is_confirmed_leader());
    if has_leader {
        return Some(format!("the node at {address} has a leader, so its cluster works and needs no recovery"));
    }
    let own = survivor.last.unwrap_or_default();
    let (term, node, index) = report.last_entry.filter(|_| survivor.members.contains_key(&report.node))?;
    ((term, node, index) > (own.term, own.node, own.index)).then(|| {
        format!(
            "the node at {address} has a longer log (term {term}, index {index}): stop it and run this command there"
        )
    })
}
