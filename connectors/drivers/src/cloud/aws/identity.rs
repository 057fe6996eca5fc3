//! Keeps a binding from the API from showing the broker's own AWS identity to a server outside AWS, which could replay
//! the signed requests and login tokens.

use kubemq_connectors::Values;
use reqwest::Url;

use super::credentials::{KEY, STS_ENDPOINT};
use super::{ENDPOINT, partition};
use crate::messaging::stream;

/// Returns why the API does not accept these settings. Each kind has only some of the fields that are inspected.
pub(crate) fn api_restriction(values: &Values) -> Option<String> {
    if values.has(KEY.name) {
        return None;
    }

    let uses_msk_iam = values.has("sasl_mechanism") && values.text("sasl_mechanism") == "aws_msk_iam";
    let names_other_host =
        |field: &str, is_aws: fn(&str) -> bool| values.has(field) && !values.list(field).into_iter().all(is_aws);
    let field = if values.has(ENDPOINT.name) {
        ENDPOINT.name
    } else if values.has(STS_ENDPOINT.name) {
        STS_ENDPOINT.name
    } else if names_other_host("urls", is_opensearch) {
        "urls"
    } else if uses_msk_iam && names_other_host("brokers", is_msk) {
        "brokers"
    } else if !values.has("username") && names_other_host("hosts", is_keyspaces) {
        "hosts"
    } else {
        return None;
    };

    Some(format!(
        "`{field}` could send the broker's own AWS identity to a server outside AWS: set `aws_key` and \
         `aws_secret_key`, or define the binding in a bindings file"
    ))
}

fn is_opensearch(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let name = url.domain().and_then(partition::strip_domain).unwrap_or_default();

    url.scheme() == "https" && (name.ends_with(".es") || name.ends_with(".aoss"))
}

fn is_msk(address: &str) -> bool {
    is_regional(address, &["kafka", "kafka-serverless"])
}

fn is_keyspaces(address: &str) -> bool {
    is_regional(address, &["cassandra", "cassandra-fips"])
}

/// Returns whether a host's name ends with `SERVICE.REGION` in a domain of AWS. The domain alone proves nothing,
/// because customers' machines and load balancers have names in it too.
fn is_regional(address: &str, services: &[&str]) -> bool {
    let Ok((host, _)) = stream::address(address, 0) else { return false };
    let name = partition::strip_domain(&host).or_else(|| host.strip_suffix(".api.aws")).unwrap_or_default();
    let service = name.trim_end_matches(".vpce").rsplit('.').nth(1);

    service.is_some_and(|service| services.contains(&service))
}
