//! Finds the members of a cluster for which its StatefulSet has no pod.

use kubemq_node::membership::Topology;
use kubemq_node::membership::startup::Survey;

use super::sockets::Sockets;

/// Why no running node has listed the members.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SurveyError {
    /// A node could not be asked, for this reason.
    #[error("{0}")]
    Unreachable(String),
    /// All nodes responded, but none has members.
    #[error("no node has joined a cluster")]
    NoCluster,
}

/// A peer address of the form `SET-NUMBER.SERVICE:PORT`.
struct Pod<'a> {
    set: &'a str,
    number: u16,
    service: &'a str,
}

impl<'a> Pod<'a> {
    fn parse(address: &'a str) -> Option<Self> {
        let (name, service) = address.split_once('.')?;
        let (set, number) = name.rsplit_once('-')?;
        Some(Self { set, number: number.parse().ok()?, service })
    }
}

/// Says what to do if some of these members' addresses belong to pods beyond the configured ones.
#[must_use]
pub fn missing(plan: &Topology, members: &[String]) -> Option<String> {
    let own = Pod::parse(plan.address())?;
    let unlisted = members.iter().filter(|member| !plan.nodes.values().any(|address| address == *member));
    let pods = unlisted.filter_map(|address| Pod::parse(address));
    let mut numbers: Vec<u16> =
        pods.filter(|pod| pod.set == own.set && pod.service == own.service).map(|pod| pod.number).collect();
    numbers.sort_unstable();
    numbers.dedup();

    let needed = u32::from(*numbers.last()?) + 1;
    let names: Vec<String> = numbers.iter().map(|number| format!("{}-{number}", own.set)).collect();
    Some(format!(
        "the configuration leaves out the members {}: run at least {needed} nodes (`replicas` in the Helm chart), and \
         use `kubemq cluster remove` on each of those members before you scale down",
        names.join(", ")
    ))
}

/// Asks the running nodes for the members' addresses, and prefers the leader's response.
///
/// # Errors
///
/// [`SurveyError`] if no node lists any.
pub async fn running_members(sockets: &Sockets, plan: &Topology) -> Result<Vec<String>, SurveyError> {
    // The headless Service also leads to the pods that the configuration leaves out.
    let service = Pod::parse(plan.address()).map(|pod| pod.service.to_owned());
    let addresses = plan.nodes.values().cloned().chain(service).collect();
    let survey = Survey::take(sockets, addresses, |_| true, |_| true).await;

    let reports = survey.reports().map(|(_, report)| report).filter(|report| !report.members.is_empty());
    match reports.max_by_key(|report| (report.is_confirmed, plan.nodes.contains_key(&report.name))) {
        Some(report) => Ok(report.members.iter().map(|(_, address)| address.clone()).collect()),
        None => {
            let failure = survey.failures().next().map(|(_, error)| error.to_string());
            Err(failure.map_or(SurveyError::NoCluster, SurveyError::Unreachable))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_of_the_same_set_count_as_missing() {
        let nodes = [("mq-0".to_owned(), "mq-0.mq:5228".to_owned())].into();
        let plan = Topology { name: "mq-0".to_owned(), nodes, is_replica: false, founds_alone: true };

        let others = ["mq-0.mq:5228", "other-1.mq:5228", "mq-1.other:5228", "10.0.0.1:5228"];
        assert_eq!(missing(&plan, &others.map(str::to_owned)), None);

        let advice = missing(&plan, &["mq-2.mq:5228", "mq-0.mq:5228", "mq-1.mq:5228"].map(str::to_owned)).unwrap();
        assert!(advice.contains("members mq-1, mq-2: run at least 3 nodes"), "{advice}");
    }
}
