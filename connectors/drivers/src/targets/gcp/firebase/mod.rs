//! Firebase: Authentication, the Realtime Database and Cloud Messaging.

mod database;
mod messaging;
mod tokens;
mod users;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Response, TargetKind, Values};
use reqwest::Url;

use self::database::Database;
use self::messaging::Messaging;
use self::tokens::Tokens;
use self::users::Users;
use crate::cloud::gcp::Access;
use crate::cloud::gcp::rest::Client;
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, gcp};

/// The `gcp.firebase` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.firebase",
        about: "Manages users, reads and writes the Realtime Database, and sends push messages in Firebase.",
        fields: &[
            gcp::PROJECT,
            gcp::CREDENTIALS,
            AUTH,
            DATABASE,
            MESSAGING,
            Field::text("db_url", "the Realtime Database's URL"),
            Field::text("defaultmsg", "a message as JSON, into which the `data` of `send_message` is merged"),
            Field::text("defaultmultimsg", "the same for `send_multi`"),
            ENDPOINT,
            operations::METHOD,
            operations::METADATA,
            cloud::TIMEOUT,
        ],
        tested_with: "the Auth emulator, and stand-ins: firebase-server 1.1 for the database, and an in-test server \
             for push messages and signing keys",
        notes: "A repeated write to the database and a repeated `update_user` are harmless. A repeated `delete_user` \
             fails, and so does a repeated `create_user` with `local_id` or `email`; without them it creates a \
             second user. A repeated push message arrives twice, unless it has a collapse key. A stored \
             `send_multi` that has reached a token skips those that are unregistered, invalid or another \
             project's. After other errors, its retries go only to the failed tokens; a restart or a redrive sends \
             to all again. When a quota is exceeded, the binding waits for `Retry-After`, or else for a minute. \
             The database stores numbers as 64-bit floats, so one that would change fails its message, and it \
             drops nulls and empty objects. With `method` in the binding, a key with `.` or `/` fails its message. \
             `FIREBASE_AUTH_EMULATOR_HOST` and `FIREBASE_DATABASE_EMULATOR_HOST` are followed, but an unsigned ID \
             token is never accepted.",
        example: "project_id: shop\ndb_client: true\ndb_url: http://localhost:9000?ns=shop\nmethod: set_db\n\
             metadata: {ref_path: orders, child_ref: \"{body.id}\"}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(Firebase::new(&settings.values)?, OPERATIONS, &settings.values) }.boxed()
    },
};

const AUTH: Field = Field::flag("auth_client", "whether to enable the operations on users and tokens");
const DATABASE: Field = Field::flag("db_client", "whether to enable the operations on the database at `db_url`");
const MESSAGING: Field =
    Field::flag("messaging_client", "whether to enable push messages").aliases(&["messagingClient"]);
const ENDPOINT: Field = Field::text(
    "endpoint",
    "a URL that stands for Google's hosts, whose names are appended to it; it gets a token only with `credentials`",
);

const UID: Field = required("uid", "the user's id");
const PATH: Field = required("ref_path", "the path in the database");
const CHILD: Field = Field::text("child_ref", "a path below `ref_path`");

const OPERATIONS: &[Operation] = &[
    operation("get_db", "returns the JSON at a path, or `null`", &[PATH]),
    operation("set_db", "replaces what is at a path with the JSON `data`", &[PATH, CHILD]),
    operation("update_db", "replaces the children of a path that the JSON object `data` has", &[PATH, CHILD]),
    operation("delete_db", "deletes what is at a path", &[PATH, CHILD]),
    operation("send_message", "sends the FCM message `data`, and returns its name", &[]),
    operation(
        "send_multi",
        "sends the FCM message `data` to each of its up to 500 `tokens`, and returns `SuccessCount` and `FailureCount`",
        &[],
    ),
    operation(
        "create_user",
        "creates and returns a user; `data` is a JSON object with any of `local_id`, `email`, `email_verified`, \
         `password`, `phone_number`, `display_name`, `photo_url` and `disabled`",
        &[],
    ),
    operation(
        "update_user",
        "changes and returns a user; `data` may have `custom_claims` instead of `local_id`",
        &[UID],
    ),
    operation(
        "retrieve_user",
        "returns a user",
        &[
            Field::choice("retrieve_by", &["by_uid", "by_email", "by_phone"], "which field identifies the user")
                .required()
                .example("by_uid"),
            Field::text("uid", "the user's id"),
            Field::text("email", "the user's email address"),
            Field::text("phone", "the user's phone number"),
        ],
    ),
    operation("list_users", "returns all users, without their password hashes", &[]),
    operation("delete_user", "deletes a user", &[UID]),
    operation("delete_multiple_users", "deletes the up to 1,000 users whose ids are in the JSON array `data`", &[]),
    operation(
        "custom_token",
        "returns a sign-in token with the claims in the JSON object `data`; it needs a service account key in \
         `credentials`",
        &[required("token_id", "the user's id")],
    ),
    operation(
        "verify_token",
        "returns the claims of a valid ID token, and `uid`; it does not check whether the token was revoked",
        &[required("token_id", "the ID token").secret()],
    ),
];

struct Firebase {
    auth: Option<(Users, Tokens)>,
    database: Option<Database>,
    messaging: Option<Messaging>,
}

impl Firebase {
    fn new(values: &Values) -> Result<Self, Failure> {
        if ![AUTH, DATABASE, MESSAGING].iter().any(|switch| values.flag(switch.name)) {
            return Err(Failure::permanent("set at least one of `auth_client`, `db_client` and `messaging_client`"));
        }
        let method = values.text(operations::METHOD.name).to_ascii_lowercase();
        if OPERATIONS.iter().any(|operation| operation.name == method) && !values.flag(switch(&method).name) {
            return Err(disabled(&method));
        }
        let auth = || Ok::<_, Failure>((Users::new(values)?, Tokens::new(values)?));
        Ok(Self {
            auth: values.flag(AUTH.name).then(auth).transpose()?,
            database: values.flag(DATABASE.name).then(|| Database::new(values)).transpose()?,
            messaging: values.flag(MESSAGING.name).then(|| Messaging::new(values)).transpose()?,
        })
    }
}

/// Returns the setting that enables an operation.
fn switch(method: &str) -> Field {
    if method.ends_with("_db") {
        DATABASE
    } else if method.starts_with("send_") {
        MESSAGING
    } else {
        AUTH
    }
}

fn disabled(method: &str) -> Failure {
    let name = switch(method).name;
    Failure::permanent(format_args!("{} is not enabled; set `{name}: true`", name.replace('_', " ")))
}

/// Returns the URL of one of Google's hosts, or its place under `endpoint`.
fn host_url(host: &str, values: &Values) -> Result<Url, Failure> {
    match values.optional(ENDPOINT.name) {
        Some(url) => cloud::join(&cloud::parse_url(ENDPOINT.name, url)?, &[host], &[]),
        None => cloud::parse_url(ENDPOINT.name, &format!("https://{host}")),
    }
}

/// Returns the URL of the emulator that a variable names.
fn emulator(variable: &str) -> Result<Option<Url>, Failure> {
    std::env::var(variable).ok().filter(|host| !host.is_empty()).map(|host| gcp::emulator_url(&host)).transpose()
}

fn client(url: Url, is_emulator: bool, values: &Values) -> Result<Client, Failure> {
    Client::with_access(Access::firebase(url, is_emulator, values)?, values)
}

#[async_trait]
impl Service for Firebase {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let disabled = || disabled(call.method);
        match switch(call.method).name {
            name if name == DATABASE.name => self.database.as_ref().ok_or_else(disabled)?.call(call).await,
            name if name == MESSAGING.name => self.messaging.as_ref().ok_or_else(disabled)?.call(call).await,
            _ => {
                let (users, tokens) = self.auth.as_ref().ok_or_else(disabled)?;
                let result = match call.method {
                    "custom_token" => tokens.create(call)?,
                    "verify_token" => tokens.verify(call.text("token_id")).await?,
                    _ => return users.call(call).await,
                };
                Ok(Response::with_data(result.to_string()))
            }
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        if let Some((users, _)) = &self.auth {
            users.probe().await?;
        }
        if let Some(database) = &self.database {
            database.probe().await?;
        }
        if let Some(messaging) = &self.messaging {
            messaging.probe().await?;
        }
        Ok(())
    }
}
