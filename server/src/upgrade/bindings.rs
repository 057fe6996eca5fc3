//! The upgrade steps that depend on a binding.

use kubemq_connectors::binding::ON_UNCLEAR_ERROR;
use kubemq_connectors::{Binding, KindInfo, OnError, Values};

use self::Condition::{Source, Target, Whole};
use crate::config::Config;

pub(super) struct Step {
    condition: Condition,
    /// What differs, and what to do.
    pub(super) text: &'static str,
}

enum Condition {
    /// A source of one of these kinds has such settings.
    Source(&'static [&'static str], fn(&Values) -> bool),
    /// A target of one of these kinds has such settings.
    Target(&'static [&'static str], fn(&Values) -> bool),
    Whole(fn(&Binding, &Config) -> bool),
}

impl Step {
    pub(super) fn applies_to(&self, binding: &Binding, config: &Config) -> bool {
        match self.condition {
            Source(kinds, holds) => has_source(binding, kinds, holds),
            Target(kinds, holds) => has_target(binding, kinds, holds),
            Whole(holds) => holds(binding, config),
        }
    }
}

const SQL_SERVER: &[&str] = &["stores.mssql", "aws.rds.mssql", "azure.stores.azuresql"];

pub(super) const STEPS: &[Step] = &[
    Step {
        condition: Whole(|binding, config| config.cluster.is_some() && binding.has_pubsub_source()),
        text: "until the upgrade is finalized, it misses what is sent while its node restarts: stop the senders then",
    },
    Step {
        condition: Whole(|binding, _| used_to_look_ahead(binding)),
        text: "a message that always gets an unclear error, such as 404 or 500, waits and is not dead-lettered: use \
               `kubemq bindings skip`, or list the status in `permanent_statuses`",
    },
    Step {
        condition: Whole(|binding, _| binding.targets.iter().any(|end| sends_raw(end.kind.about().name, &end.values))),
        text: "a body with `metadata` and `data` is sent as it is: set `body_mode: request` if senders write requests",
    },
    Step {
        condition: Whole(|binding, _| {
            binding.on_error != OnError::Skip && has_source(binding, &["kubemq.events", "messaging.nats"], is_plain)
        }),
        text: "failed events end in the dead-letter queue, which a policy must allow: set `on_error: skip` to drop them",
    },
    Step {
        condition: Whole(|binding, config| {
            let serves_all = !config.security.local_only.clients && config.grpc.address.ip().is_unspecified();

            !serves_all
                && has_source(binding, &["http"], |values| matches!(given(values, "listen").find(':'), None | Some(0)))
        }),
        text: "the source listens only where the broker serves: write `listen: 0.0.0.0:PORT` for other machines",
    },
    Step {
        condition: Target(&["http", "serverless.openfaas"], |values| {
            !given(values, "success_statuses").contains("303")
        }),
        text: "a 303, or a temporary redirect to another path, is no delivery: write the final URL, or add 303 to \
               `success_statuses`",
    },
    Step {
        condition: Target(&["http"], |values| {
            values.has("root_certificate") && !values.has("url") && !values.has("allowed_hosts")
        }),
        text: "a request for an http:// URL fails: list such hosts in `allowed_hosts`",
    },
    Step {
        condition: Target(&["messaging.rabbitmq"], |values| {
            !values.has("mandatory") && (values.has("exchange") || !values.has("routing_key"))
        }),
        text: "a message that reaches no queue is no delivery: set `mandatory: false` to discard it",
    },
    Step {
        condition: Whole(|binding, _| {
            let has_no_type = |values: &Values| !values.has("address_type");

            has_source(binding, &["messaging.amqp"], has_no_type)
                || has_target(binding, &["messaging.amqp"], has_no_type)
        }),
        text: "the address is a queue: set `address_type: topic` for a topic",
    },
    Step {
        condition: Source(&["messaging.activemq"], |values| {
            !values.has("empty_messages") && given(values, "destination").starts_with("/queue/")
        }),
        text: "an empty persistent message goes to ActiveMQ.DLQ: set `empty_messages: accept` if you expect empty texts",
    },
    Step {
        condition: Target(&["messaging.mqtt"], |values| !values.has("version")),
        text: "MQTT 5 is used if the broker has it, so tags become user properties: set `version: 3.1.1` to send none",
    },
    Step {
        condition: Source(&["messaging.kafka"], |values| {
            matches!(given(values, "initial_offset"), "" | "newest") && given(values, "keep_offsets") != "true"
        }),
        text: "deleting the group's offsets replays the records since this upgrade: to skip to the end, reset the \
               group with --to-latest",
    },
    Step {
        condition: Source(&["storage.filesystem"], |_| true),
        text: "a file that may still be written waits, and is then moved to .kubemq-ingested: clean that folder up",
    },
    Step {
        condition: Whole(|binding, _| binding.targets.iter().any(|end| maps_all_fields(end.kind.about(), &end.values))),
        text: "a message with a field that has no column waits: add the column, or set `columns` or `ignore_fields`",
    },
    Step {
        condition: Whole(|binding, _| binding.transform.as_ref().is_some_and(|it| it.calls_debezium())),
        text: "a JSON column parses a plain string, and Debezium's defaults lose values: add your own strings with \
               `tojson`, and give Debezium the settings in the manual",
    },
    Step {
        condition: Target(&["kubemq.events-store"], |values| values.has("keep_offsets") && values.flag("keep_offsets")),
        text: "a mirror keeps all that its source has, whatever its retention: check that the disks have the space",
    },
    Step {
        condition: Target(&["stores.mongodb"], |values| values.has("key") && given(values, "key") != "{body._id}"),
        text: "a body whose `_id` differs from `key` waits: set `key: \"{body._id}\"`, or `transform: del(.body._id)`",
    },
    Step {
        condition: Whole(|binding, _| {
            let sources = binding.sources.iter().map(|end| &end.values);

            sources.chain(binding.targets.iter().map(|end| &end.values)).any(has_unverified_ca)
        }),
        text: "the database's certificate and host name are verified against the CA: if the certificate lacks that \
               name, write sslmode=verify-ca, or ssl-mode=VERIFY_CA for MySQL",
    },
    Step {
        condition: Target(SQL_SERVER, |values| {
            let address = given(values, "connection").to_lowercase();
            let is_decided = address.contains("trustservercertificate") || address.contains("database.windows.net");

            !values.has("ca_cert") && !is_decided
        }),
        text: "the server's certificate is verified: set `ca_cert`, or add TrustServerCertificate=true to the address",
    },
];

fn has_source(binding: &Binding, kinds: &[&str], holds: fn(&Values) -> bool) -> bool {
    binding.sources.iter().any(|end| kinds.contains(&end.kind.about().name) && holds(&end.values))
}

fn has_target(binding: &Binding, kinds: &[&str], holds: fn(&Values) -> bool) -> bool {
    binding.targets.iter().any(|end| kinds.contains(&end.kind.about().name) && holds(&end.values))
}

/// Returns a setting as it was given. It is empty if it is unset, or if the kind has no such setting.
fn given<'a>(values: &'a Values, name: &str) -> &'a str {
    if values.has(name) { values.text(name) } else { "" }
}

fn used_to_look_ahead(binding: &Binding) -> bool {
    let spec = binding.masked_spec();
    let written = spec.get(ON_UNCLEAR_ERROR.name).and_then(|value| value.as_str());
    let can_wait = binding.sources.iter().any(|end| !end.kind.on_error().is_empty());

    can_wait && !written.is_some_and(|text| text.eq_ignore_ascii_case("wait"))
}

/// Returns whether a target takes bodies as they are, where it used to recognize requests.
fn sends_raw(kind: &str, values: &Values) -> bool {
    let names_destination = match kind {
        "messaging.kafka" | "azure.servicebus" | "azure.eventhubs" => true,
        "messaging.mqtt" => values.has("topic"),
        "messaging.nats" => values.has("subject"),
        "messaging.rabbitmq" => values.has("exchange") || values.has("routing_key"),
        "messaging.activemq" => values.has("destination"),
        "messaging.amqp" => values.has("address"),
        "aws.sqs" => values.has("queue"),
        "gcp.pubsub" => values.has("topic_id"),
        _ => false,
    };

    names_destination && matches!(given(values, "body_mode"), "" | "auto")
}

/// Returns whether a source of events has no stream behind it.
fn is_plain(values: &Values) -> bool {
    given(values, "jetstream") != "true"
}

fn maps_all_fields(kind: &KindInfo, values: &Values) -> bool {
    let has_columns = kind.fields.iter().any(|field| field.name == "ignore_fields");

    has_columns && values.has("table") && !values.has("columns") && !values.has("ignore_fields")
}

/// Returns whether the address of PostgreSQL or MySQL has a CA, and a mode that did not check it.
fn has_unverified_ca(values: &Values) -> bool {
    let address = given(values, "connection").to_lowercase();
    let is_ca_in_address = address.contains("sslrootcert=") || address.contains("ssl-ca=");
    let is_required = address.contains("mode=require");

    (is_ca_in_address && !address.contains("mode=verify")) || (values.has("ca_cert") && is_required)
}
