//! The settings of the bucket.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::checked::Checked;
use super::keys;
use super::load::Problem;
use super::urls::{Location, is_plain_name};

/// The values of the `bucket` keys.
#[derive(Clone, Default)]
pub struct BucketSettings {
    /// The node's bucket, if it has one.
    pub url: Option<String>,
    /// The address of a compatible store.
    pub endpoint: Option<String>,
    /// The region in S3.
    pub region: Option<String>,
    /// Whether S3 gets the bucket's name in the host name.
    pub is_virtual_hosted: bool,
    /// The file with further CAs.
    pub ca_file: Option<PathBuf>,
    /// The KMS key that uploads to S3 name.
    pub kms_key: Option<String>,
    /// The access key id or the storage account.
    pub key: Option<String>,
    /// The secret.
    pub secret: Option<String>,
    /// Whether credentials may come from the environment or the metadata service.
    pub uses_role: bool,
    /// How long objects remain after the cluster has stopped using them.
    pub delete_delay: Duration,
}

impl fmt::Debug for BucketSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("BucketSettings").field("url", &self.url).finish_non_exhaustive()
    }
}

impl BucketSettings {
    pub(super) fn read(checked: &Checked) -> Self {
        Self {
            url: checked.optional(&keys::BUCKET_URL),
            endpoint: checked.optional(&keys::BUCKET_ENDPOINT),
            region: checked.optional(&keys::BUCKET_REGION),
            is_virtual_hosted: checked.is_on(&keys::BUCKET_VIRTUAL_HOSTED),
            ca_file: checked.optional(&keys::BUCKET_CA_FILE).map(PathBuf::from),
            kms_key: checked.optional(&keys::BUCKET_KMS_KEY),
            key: checked.optional(&keys::BUCKET_KEY),
            secret: checked.optional(&keys::BUCKET_SECRET),
            uses_role: checked.is_on(&keys::BUCKET_USE_ROLE),
            delete_delay: Duration::from_secs(checked.number(&keys::BUCKET_DELETE_DELAY)),
        }
    }

    /// Returns why the node cannot use its bucket with these settings.
    pub(super) fn problem(&self) -> Option<Problem> {
        let url = self.url.as_ref()?;
        let text = self.locate(url).and_then(|location| Ok(self.check_service_options(&location)?)).err()?;
        Some(Problem::of_key(&keys::BUCKET_URL, text))
    }

    /// Parses a bucket's URL, and checks that this program and these settings can reach it.
    pub(crate) fn locate(&self, url: &str) -> Result<Location, String> {
        let location = Location::parse(url)?;
        if let Location::Cloud { scheme, .. } = &location {
            if !cfg!(feature = "cloud-buckets") {
                return Err(missing_feature(scheme));
            }
            self.check_credentials(scheme)?;
        }
        Ok(location)
    }

    /// Checks that the node's own bucket can apply the options that only some services have.
    fn check_service_options(&self, location: &Location) -> Result<(), &'static str> {
        let is_s3 = matches!(location, Location::Cloud { scheme, .. } if scheme == "s3");
        if !is_s3 && (self.is_virtual_hosted || self.kms_key.is_some()) {
            return Err("bucket.virtualHosted and bucket.kmsKey apply only to s3://");
        }
        if self.kms_key.as_ref().is_some_and(|key| !key.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err("bucket.kmsKey must be the ARN, id or alias of a key");
        }

        let endpoint = self.endpoint.as_deref().and_then(|endpoint| reqwest::Url::parse(endpoint).ok());
        let Some(endpoint) = endpoint else { return Ok(()) };
        if self.is_virtual_hosted && endpoint.domain().is_none() {
            return Err("bucket.virtualHosted needs a host name in bucket.endpoint, not an IP address");
        }
        if self.ca_file.is_some() && endpoint.scheme() == "http" {
            return Err("bucket.caFile needs https:// in bucket.endpoint");
        }
        Ok(())
    }

    fn check_credentials(&self, scheme: &str) -> Result<(), &'static str> {
        match (&self.secret, self.uses_role) {
            (Some(_), true) => return Err("set either bucket.secret or bucket.useRole, not both"),
            (None, false) => {
                return Err("the bucket needs credentials: set bucket.key and bucket.secret (KUBEMQ_BUCKET_KEY and \
                            KUBEMQ_BUCKET_SECRET), or bucket.useRole for those of the machine or pod");
            }
            _ => {}
        }
        if self.region.as_ref().is_some_and(|region| !is_plain_name(region)) {
            return Err("bucket.region must be the code of a region, such as eu-west-1");
        }

        match (scheme, &self.key) {
            ("s3", None) if !self.uses_role => Err("S3 needs the access key id in bucket.key"),
            ("s3", Some(_)) if self.uses_role => Err("set either bucket.key or bucket.useRole, not both"),
            ("gs", Some(_)) => Err("Google takes no bucket.key; for an HMAC key, use s3:// with bucket.endpoint"),
            ("az", key) if !key.as_deref().is_some_and(is_plain_name) => {
                Err("Azure needs the name of the storage account in bucket.key")
            }
            (_, Some(key)) if !key.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Err("bucket.key must be one word of ASCII characters")
            }
            _ => Ok(()),
        }
    }
}

/// Returns the error of a program that was built without the clients of the services.
pub(crate) fn missing_feature(scheme: &str) -> String {
    format!(
        "support for {scheme}:// is not in this build; use file://, a package or an image, or build with \
         `--features cloud-buckets`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Sources};

    fn load(variables: &str) -> Result<Config, String> {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let environment = pairs.map(|(name, value)| (format!("KUBEMQ_BUCKET_{name}"), value.to_owned())).collect();

        Config::load(&Sources { environment, ..Sources::default() }).map_err(|error| error.to_string())
    }

    #[test]
    fn a_url_names_a_bucket_and_a_prefix() {
        let expected = Location::Cloud { scheme: "s3".into(), bucket: "b".into(), prefix: "x/y".into() };

        assert_eq!(Location::parse("S3://b/x/y/"), Ok(expected));
        assert_eq!(Location::parse("file:///mnt/a b"), Ok(Location::Directory("/mnt/a b".into())));
    }

    #[test]
    fn mistakes_are_rejected_without_showing_credentials() {
        let with_feature = |text| if cfg!(feature = "cloud-buckets") { text } else { "--features cloud-buckets" };

        for (variables, expected) in [
            ("URL=/mnt/bucket", "file:///DIRECTORY"),
            ("URL=file://mnt/bucket", "three slashes"),
            ("URL=s3://me:hush@b", "must not contain a login"),
            ("URL=az://c?sig=hush", "must not contain a login"),
            ("URL=s3://localhost:9000/b", "belongs in bucket.endpoint"),
            ("URL=s3://b/../c", "each name"),
            ("URL=s3://", "each name"),
            ("ENDPOINT=http://me:hush@localhost", "must not contain a login"),
            ("ENDPOINT=localhost:9000", "must be an http://"),
            ("URL=s3://b", with_feature("needs credentials")),
            ("URL=s3://b SECRET=hush", with_feature("access key id")),
            ("URL=s3://b SECRET=hush USE_ROLE=true", with_feature("not both")),
            ("URL=s3://b SECRET=hush KEY=hush\nhush", with_feature("one word")),
            ("URL=s3://b SECRET=hush KEY=hush REGION=a/b", with_feature("code of a region")),
            ("URL=file:///b KMS_KEY=k", "only to s3://"),
            ("URL=s3://b USE_ROLE=true VIRTUAL_HOSTED=true ENDPOINT=http://127.0.0.1", with_feature("a host name")),
            ("URL=s3://b USE_ROLE=true CA_FILE=ca.pem ENDPOINT=http://localhost", with_feature("needs https://")),
            ("URL=az://c SECRET=hush", with_feature("storage account")),
        ] {
            let error = load(variables).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hush"), "{variables}: {error}");
        }
    }

    #[test]
    fn the_configuration_does_not_show_credentials() {
        let config = load("URL=file:///b KEY=hush SECRET=hush").unwrap();

        assert_eq!(config.bucket.secret.as_deref(), Some("hush"));
        assert_eq!(config.bucket.delete_delay, kubemq_replica::bucket::DEFAULT_DELETE_DELAY);
        assert!(!format!("{config:?}").contains("hush"));
    }
}
