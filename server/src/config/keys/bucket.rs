//! Keys for the bucket. Their variables have our prefix, because other programs use names such as `BUCKET_URL`.

use crate::config::key::Kind;
use crate::config::urls;

keys! {
    BUCKET_URL {
        name: "bucket.url",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_URL"],
        kind: urls::BUCKET_URL,
        default: "",
        doc: "The bucket for scheduled backups and offloaded events: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, \
             az://CONTAINER/PREFIX or file:///DIRECTORY. Each cluster needs its own prefix. In a cluster, a directory \
             must be a mount that all nodes share.",
        since: "0.7",
    }

    BUCKET_ENDPOINT {
        name: "bucket.endpoint",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_ENDPOINT"],
        kind: urls::BUCKET_ENDPOINT,
        default: "",
        doc: "The address of a compatible store, such as https://minio.example.com:9000. If empty, the provider's own \
             service is used.",
        since: "0.7",
    }

    BUCKET_REGION {
        name: "bucket.region",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_REGION"],
        kind: Kind::Text,
        default: "",
        doc: "The region of an S3 bucket. If empty, it is us-east-1, or with `bucket.useRole` the value of AWS_REGION.",
        since: "0.7",
    }

    BUCKET_VIRTUAL_HOSTED {
        name: "bucket.virtualHosted",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_VIRTUAL_HOSTED"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether requests to S3 put the bucket's name before the host name of the endpoint, instead of into the \
             path. Alibaba's and Tencent's stores require that.",
        since: "0.8",
    }

    BUCKET_CA_FILE {
        name: "bucket.caFile",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_CA_FILE"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with CAs that verify the bucket's service, in addition to the system's. Nothing else uses them.",
        since: "0.8",
    }

    BUCKET_KMS_KEY {
        name: "bucket.kmsKey",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_KMS_KEY"],
        kind: Kind::Text,
        default: "",
        doc: "The ARN, id or alias of the KMS key that each upload to S3 names, for a bucket whose policy requires \
             that. If empty, the bucket's default encryption applies.",
        since: "0.8",
    }

    BUCKET_KEY {
        name: "bucket.key",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_KEY"],
        kind: Kind::Secret,
        default: "",
        doc: "The access key id for S3, or the name of the storage account for Azure. Google needs none.",
        since: "0.7",
    }

    BUCKET_SECRET {
        name: "bucket.secret",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_SECRET"],
        kind: Kind::Secret,
        default: "",
        doc: "The secret access key for S3, the JSON key of a service account for Google, or the account key for \
             Azure.",
        since: "0.7",
    }

    BUCKET_USE_ROLE {
        name: "bucket.useRole",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_USE_ROLE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether the credentials come from the provider's environment variables, a workload identity or the \
             machine's metadata service, instead of `bucket.secret`.",
        since: "0.7",
    }

    BUCKET_DELETE_DELAY {
        name: "bucket.deleteDelay",
        aliases: &[],
        env: &["KUBEMQ_BUCKET_DELETE_DELAY"],
        kind: Kind::Number { min: 0, max: 3650 * 24 * 3600, unit: "seconds" },
        deletes_data: true,
        default: "7d",
        doc: "How long offloaded events stay in the bucket after they have expired or were deleted. A backup file that \
             is older than this may name objects that are gone. Scheduled backups keep their objects regardless.",
        since: "0.7",
    }
}
