//! The connection string, and the map that says which nodes hold a key.

use std::time::Duration;

use kubemq_connectors::Failure;
use serde_json::Value;

use super::node::Address;
use super::srv;
use crate::messaging::stream;

const PLAIN_PORT: u16 = 11210;
const TLS_PORT: u16 = 11207;
const MANAGEMENT_PORT: u16 = 8091;

/// A parsed connection string.
#[derive(Debug, PartialEq)]
pub(super) struct Url {
    pub(super) seeds: Vec<Address>,
    /// The name whose SRV records, if it has any, replace the seeds.
    pub(super) srv_name: Option<String>,
    pub(super) uses_tls: bool,
    /// Which addresses of the nodes to use: `auto`, `default` or `external`.
    network: String,
    pub(super) timeout: Option<Duration>,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let invalid = |reason: &str| Failure::permanent(format_args!("`url` {reason}"));
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (hosts, options) = rest.split_once('?').unwrap_or((rest, ""));
        if !matches!(scheme, "couchbase" | "couchbases" | "http") || hosts.contains('@') {
            return Err(invalid("is not of the form couchbase://HOST,HOST or couchbases://HOST,HOST"));
        }
        let uses_tls = scheme == "couchbases";
        let srv_name = srv::record_name(scheme, hosts.trim_end_matches('/').trim());
        let mut url = Self { seeds: Vec::new(), srv_name, uses_tls, network: "auto".to_owned(), timeout: None };
        for host in hosts.trim_end_matches('/').split([',', ';']) {
            let (host, port) = stream::address(host.trim(), if uses_tls { TLS_PORT } else { PLAIN_PORT })?;
            url.seeds.push((host, if scheme == "http" && port == MANAGEMENT_PORT { PLAIN_PORT } else { port }));
        }
        for (name, value) in form_urlencoded::parse(options.as_bytes()) {
            match (&*name, value.parse::<u64>()) {
                ("network", _) if matches!(&*value, "auto" | "default" | "external") => {
                    url.network = value.into_owned()
                }
                ("kv_timeout", Ok(milliseconds @ 1..=3_600_000)) => {
                    url.timeout = Some(Duration::from_millis(milliseconds))
                }
                _ => {
                    return Err(invalid(&format!(
                        "has the unknown or invalid option `{name}`; use `network` or `kv_timeout`, in milliseconds"
                    )));
                }
            }
        }
        Ok(url)
    }
}

/// A version of a bucket's map.
pub(super) struct Map {
    pub(super) addresses: Vec<Address>,
    /// For each vBucket, the indexes of its active node and of its replicas. The first is `None` during a failover.
    vbuckets: Vec<Vec<Option<usize>>>,
    pub(super) is_ephemeral: bool,
    bucket_id: Value,
    revision: [i64; 2],
}

/// Where a key is.
pub(super) struct Placement {
    pub(super) vbucket: u16,
    pub(super) active: Option<usize>,
    pub(super) replicas: Vec<usize>,
}

impl Map {
    /// Parses the map that the node at `origin` has sent.
    pub(super) fn parse(json: &[u8], origin: &Address, url: &Url) -> Result<Self, Failure> {
        let config: Value = serde_json::from_slice(json).map_err(crate::cloud::invalid_response)?;
        let map = &config["vBucketServerMap"];
        if config["nodeLocator"] == "ketama" {
            return Err(Failure::setup("the bucket is a Memcached bucket; use a Couchbase or an Ephemeral one"));
        }
        let addresses = match items(&map["serverList"]) {
            // A single node is the one that has responded, whatever it calls itself behind a forwarded port.
            [only] if is_origin(only, &config, origin) => Some(vec![origin.clone()]),
            servers => servers.iter().map(|server| address(server.as_str()?, &config, origin, url)).collect(),
        };
        let addresses =
            addresses.ok_or_else(|| Failure::setup("a node has no address on this network; check `url`"))?;
        let index = |node: &Value| usize::try_from(node.as_i64()?).ok().filter(|index| *index < addresses.len());
        let vbuckets: Vec<Vec<_>> =
            items(&map["vBucketMap"]).iter().map(|nodes| items(nodes).iter().map(index).collect()).collect();
        if vbuckets.is_empty() {
            return Err(Failure::unavailable("the bucket is not ready"));
        }
        Ok(Self {
            addresses,
            vbuckets,
            is_ephemeral: config["bucketType"] == "ephemeral",
            bucket_id: config["uuid"].clone(),
            revision: ["revEpoch", "rev"].map(|name| config[name].as_i64().unwrap_or(0)),
        })
    }

    /// Revisions start again when a bucket is created again.
    pub(super) fn is_older_than(&self, other: &Self) -> bool {
        self.bucket_id == other.bucket_id && self.revision < other.revision
    }

    pub(super) fn locate(&self, key: &[u8]) -> Placement {
        let mut crc = flate2::Crc::new();
        crc.update(key);
        let vbucket = ((crc.sum() >> 16) & 0x7fff) as usize % self.vbuckets.len();
        let nodes = &self.vbuckets[vbucket];
        Placement {
            vbucket: vbucket as u16,
            active: nodes.first().copied().flatten(),
            replicas: nodes.iter().skip(1).flatten().copied().collect(),
        }
    }
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the entry in `nodesExt` for an entry of `serverList`.
fn details<'a>(server: &str, config: &'a Value) -> Option<&'a Value> {
    let (host, port) = stream::address(server, PLAIN_PORT).ok()?;
    let is_same = |node: &&Value| {
        node["hostname"].as_str().unwrap_or("$HOST").trim_matches(['[', ']']) == host && node["services"]["kv"] == port
    };
    items(&config["nodesExt"]).iter().find(is_same)
}

/// Returns whether the only server of a map has sent it. A node that is being added or removed sends maps too.
fn is_origin(server: &Value, config: &Value, origin: &Address) -> bool {
    let server = server.as_str().unwrap_or_default();
    items(&config["nodesExt"]).len() <= 1
        || details(server, config).is_some_and(|node| node["thisNode"] == true)
        || stream::address(server, PLAIN_PORT).is_ok_and(|address| address == *origin)
}

fn address(server: &str, config: &Value, origin: &Address, url: &Url) -> Option<Address> {
    let (host, plain_port) = stream::address(server, PLAIN_PORT).ok()?;
    let node = details(server, config).unwrap_or(&Value::Null);
    let service = if url.uses_tls { "kvSSL" } else { "kv" };
    let port = |ports: &Value| u16::try_from(ports[service].as_u64()?).ok();
    let default_port = if url.uses_tls { port(&node["services"]) } else { Some(plain_port) };
    if !uses_external_network(config, url) {
        return Some((if host == "$HOST" { origin.0.clone() } else { host }, default_port?));
    }
    let external = &node["alternateAddresses"]["external"];
    let host = external["hostname"].as_str()?.trim_matches(['[', ']']);
    Some((host.to_owned(), port(&external["ports"]).or(default_port)?))
}

/// With `auto`, the external addresses are used if there are any, unless the connection string has an internal one.
fn uses_external_network(config: &Value, url: &Url) -> bool {
    let nodes = items(&config["nodesExt"]);
    let service = if url.uses_tls { "kvSSL" } else { "kv" };
    let is_seed = |node: &Value| {
        url.seeds.iter().any(|(host, port)| node["hostname"] == *host && node["services"][service] == *port)
    };
    match url.network.as_str() {
        "auto" => {
            !nodes.iter().any(is_seed) && nodes.iter().any(|node| node["alternateAddresses"]["external"].is_object())
        }
        network => network == "external",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn shown(addresses: &[Address]) -> String {
        addresses.iter().map(|(host, port)| format!("{host}:{port}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn connection_strings_are_parsed() {
        for (text, expected) in [
            ("localhost", "localhost:11210"),
            ("http://a:8091/", "a:11210"),
            ("couchbase://a:1,b;[::1]?network=default", "a:1 b:11210 ::1:11210"),
            ("couchbases://a", "a:11207"),
        ] {
            assert_eq!(shown(&Url::parse(text).unwrap().seeds), expected);
        }
        assert_eq!(Url::parse("a?kv_timeout=2500").unwrap().timeout, Some(Duration::from_millis(2500)));
        for invalid in ["", "https://a", "couchbase://u:p@a", "couchbase://a/bucket", "a?network=x", "a?ssl=no_verify"]
        {
            assert!(Url::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn addresses_follow_the_network_and_tls() {
        let node = |name: &str| {
            let external = json!({"hostname": format!("{name}.example"), "ports": {"kv": 3, "kvSSL": 4}});
            json!({"hostname": name, "services": {"kv": 1, "kvSSL": 2}, "alternateAddresses": {"external": external}})
        };
        let servers = json!({"serverList": ["a:1", "b:1"], "vBucketMap": vec![[1, -1]; 1024]});
        let config = json!({"nodesExt": [node("b"), node("a")], "vBucketServerMap": servers}).to_string();
        for (text, expected) in [
            ("couchbase://a:1", "a:1 b:1"),
            ("couchbases://a:2", "a:2 b:2"),
            ("couchbases://a.example:4", "a.example:4 b.example:4"),
            ("couchbase://a:1?network=external", "a.example:3 b.example:3"),
            ("couchbase://balancer?network=default", "a:1 b:1"),
        ] {
            let url = Url::parse(text).unwrap();
            let map = Map::parse(config.as_bytes(), &url.seeds[0], &url).unwrap();
            assert_eq!(shown(&map.addresses), expected, "{text}");
            // The CRC-32 of this key is 0xcbf43926.
            let placement = map.locate(b"123456789");
            assert_eq!((placement.vbucket, placement.active, placement.replicas), (0x3f4, Some(1), Vec::new()));
        }
    }
}
