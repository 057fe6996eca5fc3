//! Cluster configuration: the nodes, and how they authenticate each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use kubemq_broker::MIN_LEVEL;
use kubemq_node::membership::Topology;
use kubemq_schema::address::Address;
use kubemq_security::{Certificates, Source};

use super::checked::{Checked, node_name, or_report};
use super::key::Key;
use super::keys;
use super::load::{Origin, Problem};
use super::security::source;
use crate::cluster::{Cluster, PeerAuth};

/// The default cluster size.
const DEFAULT_CLUSTER_SIZE: u64 = 3;
/// Up to version 0.7.0, pods without a secret used this text, followed by the cluster's name.
const NAME_SECRET_PREFIX: &str = "the cluster with the name ";

/// Returns the cluster configuration, or `None` for a standalone node. Errors are appended to the list of problems.
pub(super) fn cluster(checked: &Checked, problems: &mut Vec<Problem>) -> Option<Cluster> {
    if !checked.is_on(&keys::ENABLE) || (checked.number(&keys::SIZE) == 1 && !is_cluster_of_one(checked)) {
        return None;
    }
    or_report(read(checked), problems)
}

/// Returns whether a node with `cluster.size: 1` listens for peers. It does if it is a pod of a StatefulSet, unless it
/// would do so without credentials.
fn is_cluster_of_one(checked: &Checked) -> bool {
    checked.list(&keys::PEERS).is_empty()
        && matches!(service(checked, &checked.text(&keys::HOST)), Ok(Some(_)))
        && !matches!(protection(checked, false), Ok(PeerAuth::None))
}

fn read(checked: &Checked) -> Result<Option<Cluster>, (&'static Key, String)> {
    let host = checked.text(&keys::HOST);
    let plan = match (listed(checked)?, service(checked, &host)?) {
        (Some(plan), _) | (None, Some(plan)) => plan,
        (None, None) if checked.number(&keys::SIZE) > 1 => {
            let text =
                "sets the number of nodes, but their addresses are missing: set `cluster.peers` or `cluster.routes`";
            return Err((&keys::SIZE, text.to_owned()));
        }
        (None, None) => return Ok(None),
    };
    let is_local = plan.nodes.values().all(|address| is_loopback(address));
    let port = match Address::parse(plan.address()).and_then(|own| own.port) {
        Some(port) if checked.origin(&keys::CLUSTER_PORT) == Some(&Origin::Default) => port,
        _ => checked.address(&keys::CLUSTER_BIND, &keys::CLUSTER_PORT).port(),
    };
    let interface = match checked.address(&keys::CLUSTER_BIND, &keys::CLUSTER_PORT).ip() {
        _ if is_local && checked.origin(&keys::CLUSTER_BIND) == Some(&Origin::Default) => Ipv4Addr::LOCALHOST.into(),
        interface => interface,
    };
    let is_explicit =
        [&keys::PEERS, &keys::SIZE].into_iter().any(|key| checked.origin(key).is_some_and(|it| *it != Origin::Default));
    Ok(Some(Cluster {
        name: checked.text(&keys::CLUSTER),
        protection: protection(checked, is_local && interface.to_canonical().is_loopback())?,
        plan,
        version: u32::try_from(checked.number(&keys::PROTOCOL)).unwrap_or(MIN_LEVEL),
        address: SocketAddr::new(interface, port),
        election_timeout: Duration::from_millis(checked.number(&keys::ELECTION_TIMEOUT)),
        is_explicit,
    }))
}

/// Returns the nodes listed in `cluster.peers`.
fn listed(checked: &Checked) -> Result<Option<Topology>, (&'static Key, String)> {
    let list = checked.list(&keys::PEERS);
    if list.is_empty() {
        return Ok(None);
    }
    let invalid = |text: String| Err((&keys::PEERS, text));
    let mut nodes = BTreeMap::new();
    for node in &list {
        let Some((name, address)) = node.split_once('=').map(|(name, address)| (name.trim(), address.trim())) else {
            return invalid(format!("{node:?} is not of the form name=host:port"));
        };
        let port = Address::parse(address).and_then(|address| address.port);
        if name.is_empty() || !matches!(port, Some(1..)) {
            return invalid(format!("{node:?} is not of the form name=host:port, or name=[IPv6 address]:port"));
        }
        if nodes.values().any(|other| other == address) {
            return invalid(format!("two nodes have the address {address}"));
        }
        if nodes.insert(node_name(name), address.to_owned()).is_some() {
            return invalid(format!("two nodes are called {name}"));
        }
    }
    let name = node_name(&checked.text(&keys::HOST));
    if !nodes.contains_key(&name) {
        let names: Vec<&str> = nodes.keys().map(String::as_str).collect();
        return invalid(format!(
            "this node is called {name}, but the listed nodes are {}: use --name to say which one it is",
            names.join(", ")
        ));
    }
    Ok(Some(Topology { name, nodes, is_replica: checked.is_on(&keys::REPLICA), founds_alone: false }))
}

/// Returns the pods of a StatefulSet behind its headless service.
fn service(checked: &Checked, host: &str) -> Result<Option<Topology>, (&'static Key, String)> {
    let routes = checked.list(&keys::ROUTES);
    let Some(route) = routes.first() else { return Ok(None) };
    let route = route.split_once("://").map_or(route.as_str(), |(_, route)| route);
    let Some(Address { host: service, port }) = Address::parse(route).filter(|route| route.port != Some(0)) else {
        return Err((&keys::ROUTES, format!("{route:?} is not of the form service:port")));
    };
    let port = port.unwrap_or_else(|| checked.address(&keys::CLUSTER_BIND, &keys::CLUSTER_PORT).port());
    // A pod's host name may have the service name as a suffix.
    let pod = host.split('.').next().unwrap_or(host);
    let set = pod.rsplit_once('-').filter(|(set, number)| !set.is_empty() && number.parse::<u64>().is_ok());
    let Some((set, _)) = set else {
        let text =
            format!("this node's name, {host}, does not end in a number: list the nodes in `cluster.peers` instead");
        return Err((&keys::ROUTES, text));
    };
    let size = Some(checked.number(&keys::SIZE)).filter(|size| *size > 0).unwrap_or(DEFAULT_CLUSTER_SIZE);
    // A cluster of one lists no other pod. Only pod 0 founds it, and any other pod waits until it is added.
    let listed_pods = if size == 1 { 0 } else { size };
    let is_replica = checked.is_on(&keys::REPLICA);
    let founds_alone = size == 1 && pod == format!("{set}-0") && !is_replica;
    let mut nodes: BTreeMap<String, String> = (0..listed_pods)
        .map(|number| (format!("{set}-{number}"), format!("{set}-{number}.{service}:{port}")))
        .collect();
    // A pod whose number is beyond the configured size, after scaling up, joins the others.
    nodes.entry(pod.to_owned()).or_insert_with(|| format!("{pod}.{service}:{port}"));
    Ok(Some(Topology { name: pod.to_owned(), nodes, is_replica, founds_alone }))
}

fn protection(checked: &Checked, is_local: bool) -> Result<PeerAuth, (&'static Key, String)> {
    let secret = source(checked, &keys::SECRET, &keys::SECRET_FILE, None);
    let secondary = Vec::from_iter(source(checked, &keys::SECONDARY_SECRET, &keys::SECONDARY_SECRET_FILE, None));
    if secret.is_none() && !secondary.is_empty() {
        let text = "is used only together with `cluster.secret` (CLUSTER_SECRET), which is missing";
        return Err((&keys::SECONDARY_SECRET, text.to_owned()));
    }
    if let Some(certificates) = certificates(checked)? {
        return match secret {
            None => Ok(PeerAuth::Certificates(certificates)),
            Some(_) => Err((
                &keys::SECRET,
                "nodes authenticate each other with either a secret or certificates, not both".to_owned(),
            )),
        };
    }
    match secret {
        Some(primary) => Ok(PeerAuth::Secret { primary, secondary }),
        None if is_local || checked.is_on(&keys::INSECURE) => Ok(PeerAuth::None),
        None => Err((&keys::SECRET, missing_secret(checked))),
    }
}

fn missing_secret(checked: &Checked) -> String {
    let advice = if !checked.list(&keys::PEERS).is_empty() {
        "set `cluster.insecure: true` to run without one".to_owned()
    } else if checked.number(&keys::SIZE) == 1 {
        "to run standalone instead, remove `cluster.routes`".to_owned()
    } else {
        format!(
            "if the cluster has run without a secret, also set CLUSTER_SECONDARY_SECRET to \"{NAME_SECRET_PREFIX}{}\" \
             until every node has the new one",
            checked.text(&keys::CLUSTER)
        )
    };

    format!(
        "is missing: nodes that other machines can reach authenticate each other with a shared secret, so give all the \
         same CLUSTER_SECRET (generate one with `openssl rand -hex 32`); {advice}"
    )
}

/// Returns a warning for each secret that anyone can derive from the cluster's name.
pub(super) fn warnings(checked: &Checked) -> Vec<String> {
    let secrets = [&keys::SECRET, &keys::SECONDARY_SECRET].into_iter();
    let public = secrets.filter(|key| checked.text(key).starts_with(NAME_SECRET_PREFIX));

    let describe = |key: &Key| {
        format!("`{}` is public knowledge, so anyone can join: remove it once every node has a real secret", key.name)
    };
    public.map(describe).collect()
}

/// Returns the certificate files for authentication between nodes, if configured.
fn certificates(checked: &Checked) -> Result<Option<Certificates>, (&'static Key, String)> {
    let file = |key: &'static Key| match checked.text(key) {
        path if path.is_empty() => Err(key),
        path => Ok(Source::File(path.into())),
    };
    let files = [&keys::NODE_CERTIFICATE, &keys::NODE_KEY, &keys::CLUSTER_CA].map(file);
    match files {
        [Err(_), Err(_), Err(_)] => Ok(None),
        [Ok(certificate), Ok(key), Ok(ca)] => Ok(Some(Certificates { certificate, key, client_ca: Some(ca) })),
        [certificate, key, ca] => {
            let missing = certificate.err().or(key.err()).or(ca.err()).unwrap_or(&keys::NODE_CERTIFICATE);
            Err((missing, "is missing: authentication between nodes needs a certificate, its key and a CA".to_owned()))
        }
    }
}

pub(super) fn is_loopback(address: &str) -> bool {
    let Some(Address { host, .. }) = Address::parse(address) else { return false };
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Sources};
    use super::*;

    fn read(environment: &str) -> Result<Option<Cluster>, String> {
        let pairs = environment.split_whitespace().filter_map(|pair| pair.split_once('='));
        let environment = pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        let sources = Sources { environment, ..Sources::default() };
        Config::load(&sources).map(|config| config.cluster).map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn nodes_are_named_or_numbered() {
        let cluster = read("KUBEMQ_HOST=b KUBEMQ_PEERS=a=127.0.0.1:1,b=127.0.0.1:2,c=localhost:3").unwrap().unwrap();
        assert_eq!((cluster.plan.name.as_str(), cluster.plan.nodes.len()), ("b", 3));
        assert_eq!((cluster.address.to_string().as_str(), cluster.is_explicit), ("127.0.0.1:2", true));
        assert_eq!(cluster.protection, PeerAuth::None);

        let cluster = read("KUBEMQ_HOST=mq-1 CLUSTER_ROUTES=mq:5228 CLUSTER_SECRET=hush").unwrap().unwrap();
        let nodes: Vec<_> = cluster.plan.nodes.into_values().collect();
        assert_eq!(nodes, ["mq-0.mq:5228", "mq-1.mq:5228", "mq-2.mq:5228"]);
        assert_eq!((cluster.address.port(), cluster.is_explicit), (5228, false));
        assert!(read("").unwrap().is_none() && read("CLUSTER_NAME=mq").unwrap().is_none());
        assert!(read("KUBEMQ_HOST=mq-0 CLUSTER_ROUTES=mq:5228 CLUSTER_SIZE=1 CLUSTER_INSECURE=1").unwrap().is_none());
    }

    #[test]
    fn a_single_pod_with_credentials_is_a_cluster_of_one() {
        let pod = |host: &str, rest: &str| read(&format!("KUBEMQ_HOST={host} CLUSTER_ROUTES=mq:5228 {rest}")).unwrap();
        for credentials in ["CLUSTER_SECRET=hush", "CLUSTER_TLS_CERT=a CLUSTER_TLS_KEY=b CLUSTER_TLS_CA=c"] {
            for (host, founds_alone) in [("mq-0", true), ("mq-10", false)] {
                let plan = pod(host, &format!("CLUSTER_SIZE=1 {credentials}")).unwrap().plan;
                assert_eq!(
                    (plan.nodes.into_keys().collect(), plan.founds_alone),
                    (vec![host.to_owned()], founds_alone)
                );
            }
        }
        assert!(!pod("mq-0", "CLUSTER_SIZE=3 CLUSTER_SECRET=hush").unwrap().plan.founds_alone);
        assert!(pod("laptop", "CLUSTER_SIZE=1 CLUSTER_SECRET=hush").is_none());
        assert!(pod("mq-0", "CLUSTER_SIZE=1 CLUSTER_SECRET=hush KUBEMQ_PEERS=mq-0=h:1").is_none());
    }

    #[test]
    fn errors_say_what_to_do() {
        let rows = [
            ("KUBEMQ_HOST=mq-0 CLUSTER_ROUTES=mq CLUSTER_NAME=mq", "SECRET to \"the cluster with the name mq\""),
            ("KUBEMQ_HOST=mq-0 CLUSTER_ROUTES=mq CLUSTER_SIZE=1", "remove `cluster.routes`"),
            ("KUBEMQ_HOST=a KUBEMQ_PEERS=a=localhost:1,b=localhost:2 CLUSTER_BIND_ADDRESS=::", "a shared secret"),
            ("KUBEMQ_HOST=mq-0 CLUSTER_ROUTES=mq CLUSTER_SECONDARY_SECRET=hush", "only together with `cluster.secret`"),
            ("KUBEMQ_HOST=x KUBEMQ_PEERS=a=h:1,b=h:2", "use --name to say which one it is"),
            ("KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:1,b=h:2", "authenticate each other with a shared secret"),
            ("KUBEMQ_HOST=a KUBEMQ_PEERS=a,b=h:2", "is not of the form name=host:port"),
            ("KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:0", "is not of the form name=host:port"),
            ("KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:1,a=h:2", "two nodes are called a"),
            ("KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:1,b=h:1", "two nodes have the address"),
            ("KUBEMQ_HOST=laptop CLUSTER_ROUTES=mq:5228", "does not end in a number"),
            ("CLUSTER_SIZE=3", "their addresses are missing"),
            (
                "KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:1,b=h:2 CLUSTER_TLS_CERT=a.pem CLUSTER_TLS_CA=ca.pem",
                "`cluster.tls.key`: is missing",
            ),
            (
                "KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:1,b=h:2 CLUSTER_SECRET=hush CLUSTER_TLS_CERT=a.pem \
                 CLUSTER_TLS_KEY=a.key CLUSTER_TLS_CA=ca.pem",
                "not both",
            ),
        ];
        for (environment, expected) in rows {
            let message = read(environment).unwrap_err();
            assert!(message.contains(expected), "{environment}: {message}");
        }
        let secured = read("KUBEMQ_HOST=a KUBEMQ_PEERS=a=h:1,b=h:2 CLUSTER_SECRET=hush").unwrap().unwrap();
        let primary = Source::Text("hush".to_owned());
        assert_eq!(secured.protection, PeerAuth::Secret { primary, secondary: Vec::new() });
    }
}
