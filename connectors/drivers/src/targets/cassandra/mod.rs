//! Apache Cassandra and the databases that use its protocol: their settings and operations.

mod cluster;
mod errors;
mod keyspaces;
mod numbers;
mod rows;
mod statement;
mod target;
mod tls;
mod values;

use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Target, TargetKind, Values};

use self::cluster::{Cluster, Service};
pub use self::keyspaces::KEYSPACES;
use self::target::Cassandra;
pub use self::target::MAX_WRITES_IN_FLIGHT;
use crate::cloud::operations::{NEXT_TOKEN, operation};
use crate::messaging::tls::{CA_CERT, CLIENT_CERTIFICATE, CLIENT_KEY, INSECURE, is_configured};
use crate::targets::keys;
use crate::targets::sql::PARAMETERS;

/// The `stores.cassandra` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.cassandra",
        about: "Runs CQL, and reads and writes keys, in Apache Cassandra.",
        fields: &[
            HOSTS,
            PORT.default("9042"),
            USERNAME,
            PASSWORD,
            Field::choice(
                "consistency",
                &["All", "Any", "EachQuorum", "LocalOne", "LocalQuorum", "One", "Quorum", "Three", "Two"],
                "the consistency level. With `All`, the binding waits while any replica is down",
            )
            .default("All"),
            Field::text("datacenter", "the only datacenter that gets requests; set it if the cluster has several"),
            STATEMENT,
            DEFAULT_KEYSPACE,
            DEFAULT_TABLE,
            Field::number(
                "replication_factor",
                1,
                i32::MAX as i64,
                "for `default_keyspace`, if it has to be created; defaults to 3, or to the number of nodes if that is lower",
            ),
            keys::KEY,
            keys::METHOD,
            keys::VALUE,
            keys::TTL,
            Field::flag(
                "tls",
                "whether to use TLS; `ca_cert`, a client certificate, `insecure` or `server_name` also enables it",
            ),
            CA_CERT,
            CLIENT_CERTIFICATE,
            CLIENT_KEY,
            INSECURE,
            Field::text(
                "server_name",
                "the name in every node's certificate; by default it must have the node's IP address",
            ),
            CONNECT_TIMEOUT,
            TIMEOUT,
        ],
        ignored: &["proto_version"],
        tested_with: "Cassandra 5.0",
        notes: "Messages that are waiting are written concurrently, never with `BATCH`. Their write timestamps come \
             from the broker's clock and keep their order, so keep the clocks of all nodes synchronized. A repeated \
             write is harmless, unless it changes a counter, appends to a list or calls a function such as `now()`. \
             Such statements, and those with `IF`, are sent one at a time. A placeholder for a field that the message \
             lacks leaves its column as it is and writes no tombstone, while `null` deletes the value. A `timestamp` \
             is RFC 3339 or milliseconds since the Unix epoch, and a `blob` gets the bytes of the text. For up to 5 \
             seconds after a table is recreated, a binding may use a column's old type.",
        example: "hosts: localhost\nconsistency: LocalQuorum\n\
                  statement: INSERT INTO shop.orders (id, total, body) VALUES (:body.id, :body.total, :body)",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { create(&settings.values) }.boxed(),
};

fn create(values: &Values) -> Result<Box<dyn Target>, Failure> {
    let mut builder = cluster::builder(values)?;
    if values.flag("tls") || values.has("server_name") || is_configured(values) {
        builder = builder.tls_context(Some(tls::context(values, values.optional("server_name"))?));
    }
    if let Some(datacenter) = values.optional("datacenter") {
        builder = builder.prefer_datacenter(datacenter.to_owned());
    }
    Cassandra::create(Cluster::new(builder, Service::Cassandra, values)?, values)
}

const HOSTS: Field =
    Field::list("hosts", "some of the nodes, as `HOST` or `HOST:PORT`; the others are discovered").required();
const PORT: Field = Field::number("port", 1, 65_535, "the port of hosts that have none");
const USERNAME: Field = Field::text("username", "the user");
const PASSWORD: Field = Field::text("password", "the user's password").secret();
const STATEMENT: Field = Field::text(
    "statement",
    "the CQL statement to run for each message, with the placeholders `:message_id`, `:channel`, `:sequence`, \
     `:client_id`, `:metadata`, `:body`, `:body.FIELD` or `:tags.NAME` as values. Write tables as `KEYSPACE.TABLE`. \
     `INSERT INTO shop.orders JSON :body DEFAULT UNSET` maps all fields to columns, but rounds a decimal to about 17 \
     digits unless it is a string",
);
const DEFAULT_KEYSPACE: Field = Field::text("default_keyspace", "the keyspace of `default_table`");
const DEFAULT_TABLE: Field = Field::text(
    "default_table",
    "the table for `get`, `set` and `delete`, with the columns `key text PRIMARY KEY` and `value blob`. It is created \
     if it is missing, and so is its keyspace",
);
const CONNECT_TIMEOUT: Field =
    Field::number("connect_timeout_seconds", 1, 3600, "timeout for connecting to one node, in seconds").default("5");
const TIMEOUT: Field = Field::number("timeout_seconds", 1, 3600, "request timeout in seconds").default("60");

const KEY: Field = Field::text("key", "the key").required();
const KEYSPACE: Field = Field::text("keyspace", "with `table`: another keyspace than `default_keyspace`");
const TABLE: Field = Field::text("table", "with `keyspace`: another table than `default_table`");
const CONSISTENCY: Field =
    Field::choice("consistency", &["strong", "eventual"], "overrides the binding's consistency level");

const OPERATIONS: &[Operation] = &[
    operation("get", "returns the value of a key", &[KEY, KEYSPACE, TABLE, CONSISTENCY]),
    operation("set", "writes `data` to a key", &[KEY, KEYSPACE, TABLE, CONSISTENCY, keys::TTL]),
    operation("delete", "deletes a key", &[KEY, KEYSPACE, TABLE, CONSISTENCY]),
    operation(
        "query",
        "runs the statement in `data`. As in KubeMQ, it returns only the `value` of the first row if that is a `blob`, \
         and fails if there is no row. Otherwise it returns the rows as a JSON array",
        &[
            PARAMETERS,
            CONSISTENCY,
            Field::choice("format", &["auto", "json"], "`json` always returns the array").default("auto"),
            Field::number(
                "page_size",
                1,
                100_000,
                "returns at most this many rows as JSON, and a `next_token` if more follow",
            ),
            NEXT_TOKEN,
        ],
    ),
    operation(
        "exec",
        "runs the statement in `data`; one with `IF` returns its row as JSON",
        &[PARAMETERS, CONSISTENCY],
    ),
];
