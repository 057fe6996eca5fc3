//! The upgrade steps that depend on the server's settings.

use kubemq_proto::subscribe::CompatibilityMode;

use crate::config::key::Key;
use crate::config::{Config, keys};

pub(super) struct Step {
    pub(super) applies: fn(&Config) -> bool,
    /// What differs, and what to do.
    pub(super) text: &'static str,
}

pub(super) const STEPS: &[Step] = &[
    Step {
        applies: |config| config.security.local_only.clients,
        text: "clients on other machines are rejected: turn on authentication, or set `grpc.bindAddress: \"::\"`",
    },
    Step {
        applies: |config| config.security.local_only.management,
        text: "the dashboard, the API and the metrics serve only this machine: turn on authentication, or set \
               `api.bindAddress: \"::\"`. Add the host name of a proxy on this machine to `api.hosts`",
    },
    Step {
        applies: |config| {
            let has_policy_for_tokens = config.security.tokens.is_some() && config.security.policy.is_some();
            let has_names = config.security.requires_client_certificate() && config.security.client_id_from_certificate;

            has_policy_for_tokens
                && !has_names
                && config.is_default(&keys::IDENTITY_CLAIM)
                && config.is_default(&keys::REQUIRE_CLIENT_ID)
        },
        text: "a token without the claim ClientID is rejected: set `authentication.identityClaim` to the claim that \
               names the client, or `authentication.requireClientId: false`",
    },
    Step {
        applies: |config| {
            let has_policy_url = config.security.policy.as_ref().is_some_and(|policy| policy.source.url().is_some());

            has_policy_url && is_changed_default(config, &keys::POLICY_RELOAD)
        },
        text: "the policy is fetched again every minute: set `authorization.autoReload: 0` to fetch it only at a start",
    },
    Step {
        applies: |config| config.is_default(&keys::RETENTION),
        text: "stored events that a binding or a saved offset has not read outlast seven days, and use more disk \
               space: set `store.maxRetention: 7d` to delete them anyway",
    },
    Step {
        applies: |config| !is_strict(config),
        text: "a message at the receive limit of its sender or of a rule moves to QUEUE.dead, unless they name another \
               queue: consume that queue, or set the rule `onReceiveLimit: drop` once all nodes are upgraded",
    },
    Step {
        applies: |config| config.rules.items.iter().any(|rule| rule.without().any(|name| name == "deadLetterQueue")),
        text: "under a rule with `without: [deadLetterQueue]`, `onExpiry: dead_letter` moves expired messages to \
               QUEUE.dead: add `onExpiry` to `without` to drop them",
    },
    Step {
        applies: |config| is_changed_default(config, &keys::GRPC_COMPLETE_GO_POLLS),
        text: "Go clients get a response for each settled poll, which kubemq-go 2 logs: set \
               `grpc.completeGoPolls: false` if no client uses kubemq-go 1",
    },
    Step {
        applies: |config| config.kafka.is_some(),
        text: "a Kafka mirror ends only with `kubemq.mirror=false`, and a topic whose configuration was rejected is \
               not created by its first record: check the scripts that manage topics",
    },
    Step {
        applies: has_ignored_bucket_variables,
        text: "the bucket takes only credentials and the region from the provider's variables: set `bucket.endpoint`, \
               `bucket.virtualHosted` or `bucket.kmsKey` if it relied on others",
    },
    Step {
        applies: |config| config.backups.interval.is_some(),
        text: "the bucket holds more backups: those from before a start of the whole cluster stay for \
               `bucket.deleteDelay`, and those from before an adoption until `kubemq backup delete --inherited`",
    },
    Step {
        applies: |_| true,
        text: "some changes concern only clients and scripts: read the checklist in the changelog",
    },
];

fn has_ignored_bucket_variables(config: &Config) -> bool {
    let prefixes: &[&str] = match config.bucket.url.as_deref().and_then(|url| url.get(..3)) {
        Some("s3:") => &["AWS_ENDPOINT", "AWS_VIRTUAL_HOSTED", "AWS_S3_", "AWS_SERVER_SIDE_", "AWS_REQUEST_PAYER"],
        Some("gs:") => &["GOOGLE_BASE_URL"],
        Some("az:") => &["AZURE_ENDPOINT", "AZURE_STORAGE_ENDPOINT", "AZURE_STORAGE_USE_", "AZURE_STORAGE_ENCRYPTION"],
        _ => &[],
    };

    let endpoint = config.bucket.endpoint.as_deref();
    let differing = std::env::vars_os().filter(|(_, value)| value.to_str() != endpoint);
    let mut names = differing.filter_map(|(name, _)| name.into_string().ok());
    config.bucket.uses_role && names.any(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
}

fn is_strict(config: &Config) -> bool {
    config.compatibility == CompatibilityMode::Strict
}

/// Returns whether a key has its default, for a default that strict compatibility leaves as it was.
fn is_changed_default(config: &Config, key: &Key) -> bool {
    config.is_default(key) && !is_strict(config)
}
