//! Finds the nodes of a cluster in DNS SRV records.

use std::net::Ipv4Addr;

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;

use super::node::Address;

/// Returns the name to look up. As in Couchbase's own clients, only a single host name without a port has one.
pub(super) fn record_name(scheme: &str, hosts: &str) -> Option<String> {
    let is_name = !hosts.contains([',', ';', ':']) && hosts != "localhost" && hosts.parse::<Ipv4Addr>().is_err();
    (is_name && scheme != "http").then(|| format!("_{scheme}._tcp.{hosts}"))
}

/// Returns the addresses in the records of a name, if it has any.
pub(super) async fn look_up(name: &str) -> Option<Vec<Address>> {
    let resolver = TokioResolver::builder_tokio().ok()?.build().ok()?;
    look_up_with(&resolver, name).await
}

async fn look_up_with(resolver: &TokioResolver, name: &str) -> Option<Vec<Address>> {
    let found = Box::pin(resolver.srv_lookup(name.to_owned())).await.ok()?;

    let mut addresses = Vec::new();
    for record in found.answers() {
        if let RData::SRV(service) = &record.data
            && !service.target.is_root()
        {
            addresses.push((service.target.to_ascii().trim_end_matches('.').to_owned(), service.port));
        }
    }

    (!addresses.is_empty()).then_some(addresses)
}

#[cfg(test)]
mod tests {
    use hickory_resolver::config::{NameServerConfig, ResolverConfig};

    use super::super::topology::Url;
    use super::*;

    #[test]
    fn only_a_single_name_without_a_port_is_looked_up() {
        let name = |url: &str| Url::parse(url).unwrap().srv_name;

        assert_eq!(name("couchbases://cb.test/?network=auto").as_deref(), Some("_couchbases._tcp.cb.test"));
        for url in ["a", "couchbase://a,b", "couchbase://a:11210", "couchbase://127.0.0.1", "couchbase://[::1]"] {
            assert_eq!(name(url), None, "{url}");
        }
    }

    #[tokio::test]
    async fn records_become_addresses() {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut server = NameServerConfig::udp(Ipv4Addr::LOCALHOST.into());
        server.connections[0].port = socket.local_addr().unwrap().port();

        tokio::spawn(async move {
            let mut query = [0_u8; 512];
            while let Ok((_, sender)) = socket.recv_from(&mut query).await {
                let question_end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
                let header = b"\x81\x80\0\x01\0\x01\0\0\0\0";
                // An SRV record for the name in the question, with port 7 of `n.test`.
                let record = b"\xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x0e\0\0\0\0\0\x07\x01n\x04test\0";
                let response = [&query[..2], &header[..], &query[12..question_end], &record[..]].concat();
                socket.send_to(&response, sender).await.unwrap();
            }
        });

        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let resolver = TokioResolver::builder_with_config(config, Default::default()).build().unwrap();
        assert_eq!(look_up_with(&resolver, "_couchbase._tcp.cb.test").await, Some(vec![("n.test".to_owned(), 7)]));
    }
}
