//! Partial cuts: any link may be broken in either direction, or in both.

use std::time::Duration;

use futures_util::future::select_ok;
use kubemq_runtime::Random;

use crate::cluster::{Cluster, KillMode, Program};
use crate::membership::{Change, MAX_VOTERS};
use crate::network::Network;
use crate::slowness::expect_progress;

/// How many sets of cuts follow each other in [`check_progress_under_cuts`].
const ROUNDS: usize = 3;
/// The longest time between the two writes of a round, in milliseconds. It outlasts a lease and an election.
const MAX_GAP_MILLIS: u64 = 4_000;

/// Cuts a random share of the links, except those between two nodes of `spared`.
pub(crate) fn cut_links<P: Program>(cluster: &Cluster<P>, spared: &[usize], random: &Random) {
    let nodes = cluster.nodes();
    let percent = 30 + random.below(60);
    let links = nodes.iter().flat_map(|a| nodes.iter().map(move |b| (*a, *b))).filter(|(a, b)| a < b);

    for (a, b) in links {
        let is_spared = spared.contains(&a) && spared.contains(&b);
        if is_spared || random.below(100) >= percent {
            continue;
        }

        let cut = if random.below(4) == 0 { Network::reject } else { Network::partition };
        let directions = match random.below(4) {
            0 => vec![(a, b)],
            1 => vec![(b, a)],
            _ => vec![(a, b), (b, a)],
        };
        for (from, to) in directions {
            cluster.world().trace(from, format_args!("the link to {to} is cut"));
            cut(cluster.network(), from, to);
        }
    }
}

/// Grows a converged cluster to five voters, and cuts its links at random. As long as a majority stays connected, `write`
/// must succeed through one of its nodes, whatever the others can reach.
pub(crate) async fn check_progress_under_cuts<P: Program, F: Future<Output = bool>>(
    cluster: &Cluster<P>,
    write: impl Fn(usize) -> F,
) -> Result<(), String> {
    for _ in cluster.nodes().len()..MAX_VOTERS {
        cluster.change_membership(Change::Grow);
        cluster.wait_for_membership().await?;
    }
    cluster.wait_until_converged().await?;

    let random = cluster.world().random("cuts at the end");
    for _ in 0..ROUNDS {
        let majority = cut_around_a_majority(cluster, &random);

        // The first write may pass before the cuts have had their effect.
        expect_progress_at_any(cluster, &majority, &write).await?;
        cluster.world().sleep(Duration::from_millis(random.below(MAX_GAP_MILLIS))).await;
        expect_progress_at_any(cluster, &majority, &write).await?;

        cluster.network().heal();
        cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    }

    cluster.wait_until_converged().await
}

/// Chooses a majority, which most often lacks the leader, and cuts other links. Sometimes it kills another node too.
fn cut_around_a_majority<P: Program>(cluster: &Cluster<P>, random: &Random) -> Vec<usize> {
    let mut majority = cluster.nodes();
    let size = majority.len() / 2 + 1;
    if random.below(4) != 0 {
        let leader = cluster.leader();
        majority.retain(|node| Some(*node) != leader);
    }

    while majority.len() > size {
        let left_out = majority.remove(usize::try_from(random.below(majority.len() as u64)).unwrap_or(0));
        if random.below(3) == 0 {
            cluster.kill(left_out, None, KillMode::Crash, random.below(2) == 0);
        }
    }

    cut_links(cluster, &majority, random);
    majority
}

/// Writes through all `nodes` at once, because the leader may be outside of them and reach only some.
async fn expect_progress_at_any<P: Program, F: Future<Output = bool>>(
    cluster: &Cluster<P>,
    nodes: &[usize],
    write: &impl Fn(usize) -> F,
) -> Result<(), String> {
    let attempts = nodes.chunks(1).map(|node| Box::pin(expect_progress(cluster, node, write)));
    let result = select_ok(attempts).await;

    result.map(drop).map_err(|reason| format!("only the links between {nodes:?} are sure to work: {reason}"))
}
