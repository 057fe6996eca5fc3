//! The partitions of AWS, each of which has its own domain.

use kubemq_connectors::Failure;

const COMMERCIAL_DOMAIN: &str = "amazonaws.com";

/// How the names of the other partitions' regions start, and their domains.
const PARTITIONS: &[(&str, &str)] = &[
    ("cn-", "amazonaws.com.cn"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("eusc-", "amazonaws.eu"),
    ("us-gov-", COMMERCIAL_DOMAIN),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("us-isof-", "csp.hci.ic.gov"),
];

fn other_domain(region: &str) -> Option<&'static str> {
    PARTITIONS.iter().find(|(prefix, _)| region.starts_with(prefix)).map(|(_, domain)| *domain)
}

pub(super) fn is_commercial(region: &str) -> bool {
    other_domain(region).is_none()
}

/// Rejects a region that would change the domain of a host name that it is part of.
pub(crate) fn check_region(region: &str) -> Result<(), Failure> {
    if region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Ok(());
    }

    Err(Failure::permanent(format_args!("`region: {region}` is not the name of an AWS region")))
}

/// Returns the host name of a service in a region.
pub(crate) fn host(service: &str, region: &str) -> String {
    format!("{service}.{region}.{}", other_domain(region).unwrap_or(COMMERCIAL_DOMAIN))
}

/// Returns a host name without the domain of its partition, or `None` if it is in none.
pub(crate) fn strip_domain(host: &str) -> Option<&str> {
    PARTITIONS.iter().find_map(|(_, domain)| host.strip_suffix(domain)?.strip_suffix('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_its_domain() {
        for (region, domain) in [
            ("eu-west-1", "amazonaws.com"),
            ("us-gov-west-1", "amazonaws.com"),
            ("cn-north-1", "amazonaws.com.cn"),
            ("eusc-de-east-1", "amazonaws.eu"),
            ("us-iso-east-1", "c2s.ic.gov"),
            ("us-isob-east-1", "sc2s.sgov.gov"),
            ("us-isof-south-1", "csp.hci.ic.gov"),
            ("eu-isoe-west-1", "cloud.adc-e.uk"),
        ] {
            assert_eq!(host("sqs", region), format!("sqs.{region}.{domain}"));
            assert_eq!(strip_domain(&host("sqs", region)), Some(format!("sqs.{region}").as_str()));
        }
        assert_eq!(strip_domain("not-amazonaws.com"), None);
    }
}
