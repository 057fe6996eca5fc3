//! The connection settings that the source and the target for MinIO share.

use kubemq_connectors::{Failure, Field, Values};

use super::S3;
use crate::cloud::aws::Credentials;

const ENDPOINT: Field =
    Field::text("endpoint", "the service's address, as HOST:PORT").required().example("localhost:9000");
const USE_SSL: Field = Field::flag("use_ssl", "whether to use TLS").default("true");
const KEY: Field = Field::text("access_key_id", "the access key id").required().example("minio");
const SECRET: Field =
    Field::text("secret_access_key", "the secret access key").required().secret().example("minio-secret");
const REGION: Field = Field::text("region", "the region that requests are signed for").default("us-east-1");

pub(crate) const FIELDS: &[Field] = &[ENDPOINT, USE_SSL, KEY, SECRET, REGION];

/// Creates a client from the settings, where the service is a URL or `HOST:PORT`.
pub(crate) fn client(values: &Values) -> Result<S3, Failure> {
    let endpoint = values.text("endpoint");
    let url = match (endpoint.contains("://"), values.flag("use_ssl")) {
        (true, _) => endpoint.to_owned(),
        (false, true) => format!("https://{endpoint}"),
        (false, false) => format!("http://{endpoint}"),
    };
    let credentials = Credentials::fixed(values.text("access_key_id"), values.text("secret_access_key"), None);
    S3::new(Some(&url), values.text("region"), credentials, values.seconds("timeout_seconds"))
}
