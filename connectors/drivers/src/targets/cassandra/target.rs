//! The target: it turns requests and messages into statements.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::{StreamExt as _, stream};
use kubemq_connectors::target::{DEFAULT_MAX_DURATION, valid_prefix};
use kubemq_connectors::{BatchOutcome, Batching, Failure, InputFormat, Message, Request, Response, Target, Values};
use scylla::errors::{DbError, ExecutionError};
use scylla::policies::timestamp_generator::{MonotonicTimestampGenerator, TimestampGenerator as _};
use scylla::response::query_result::QueryRowsResult;
use scylla::response::{PagingState, PagingStateResponse};
use scylla::statement::prepared::PreparedStatement;
use scylla::statement::{Consistency, Statement};

use super::cluster::{Cluster, Connection, Service};
use super::statement::{Arguments, Configured, Cql, action_arguments, table_name};
use super::values::{self, Bound};
use super::{OPERATIONS, STATEMENT, errors, rows};
use crate::chosen_by::ChosenBy;
use crate::targets::keys::{self, Action, KeyMapping};
use crate::targets::sql::rows::Rows;

/// Maximum number of concurrent writes of one batch.
pub const MAX_WRITES_IN_FLIGHT: usize = 128;
/// The number of rows in a page, unless the request sets it.
const PAGE_SIZE: i32 = 1000;

/// The write timestamps. They decide which write wins, so a write that arrives late cannot overwrite a later one.
static TIMESTAMPS: LazyLock<MonotonicTimestampGenerator> =
    LazyLock::new(|| MonotonicTimestampGenerator::new().without_warnings());

/// Where the statements come from.
enum Mode {
    Requests,
    Statement(Configured),
    Keys(KeyMapping),
}

pub(super) struct Cassandra {
    cluster: Cluster,
    mode: Mode,
}

/// One use of a statement.
struct Call<'a> {
    cql: &'a Cql,
    arguments: Arguments,
    consistency: Consistency,
    chosen_by: ChosenBy,
    page_size: i32,
}

impl Cassandra {
    pub(super) fn create(cluster: Cluster, values: &Values) -> Result<Box<dyn Target>, Failure> {
        let mode = match (values.optional(STATEMENT.name), KeyMapping::read(values)?) {
            (None, None) => Mode::Requests,
            (Some(text), None) => {
                Mode::Statement(Configured::parse(text).map_err(|failure| failure.with_context("`statement`"))?)
            }
            (None, Some(_)) if cluster.default_table.is_none() => {
                return Err(Failure::permanent("`key` needs `default_keyspace` and `default_table`"));
            }
            (None, Some(mapping)) => Mode::Keys(mapping),
            (Some(_), Some(_)) => return Err(Failure::permanent("set either `key` or `statement`, not both")),
        };
        Ok(Box::new(Self { cluster, mode }))
    }

    /// `requested` is the `consistency` of a request, and `strong` what KubeMQ takes that word to mean for it.
    fn consistency(&self, cql: &Cql, requested: &str, strong: Consistency) -> Consistency {
        match (self.cluster.service, cql.is_read, requested) {
            (Service::Keyspaces, false, _) | (Service::Keyspaces, _, "strong") => Consistency::LocalQuorum,
            (_, _, "strong") => strong,
            (_, true, "eventual") => Consistency::One,
            (_, false, "eventual") => Consistency::Any,
            (_, true, _) if self.cluster.consistency == Consistency::Any => Consistency::One,
            _ => self.cluster.consistency,
        }
    }

    fn configured<'a>(&self, cql: &'a Cql, arguments: Arguments) -> Call<'a> {
        let consistency = self.consistency(cql, "", Consistency::Quorum);
        Call { cql, arguments, consistency, chosen_by: ChosenBy::Binding, page_size: PAGE_SIZE }
    }

    async fn prepare(&self, connection: &Arc<Connection>, call: &Call<'_>) -> Result<PreparedStatement, Failure> {
        let prepared = self.cluster.prepare(connection, &call.cql.text).await;
        let mut prepared = prepared.map_err(|error| self.cluster.failure(connection, &error, call.chosen_by))?;
        if call.chosen_by == ChosenBy::Binding && prepared.get_variable_col_specs().len() != call.arguments.len() {
            return Err(Failure::setup("`statement`: write placeholders as `:NAME`, not as `?`"));
        }
        prepared.set_consistency(call.consistency);
        prepared.set_is_idempotent(call.cql.is_idempotent);
        prepared.set_page_size(call.page_size);
        Ok(prepared)
    }

    /// Converts the error of a call. A cached statement may be invalid because its table is gone, which shows when it
    /// is prepared again.
    async fn failure(&self, connection: &Arc<Connection>, call: &Call<'_>, error: &ExecutionError) -> Failure {
        if !call.arguments.is_empty() && matches!(errors::from_server(error), Some((DbError::Invalid, _))) {
            connection.forget(&call.cql.text);
            if let Err(failure) = self.prepare(connection, call).await {
                return failure;
            }
        }
        self.cluster.failure(connection, error, call.chosen_by)
    }

    /// Runs a statement, and returns one page of its rows and where the next one starts.
    async fn page(
        &self,
        call: &Call<'_>,
        start: PagingState,
    ) -> Result<(Option<QueryRowsResult>, Option<PagingState>), Failure> {
        let connection = self.cluster.connection().await?;
        // Statements with literal values would flood the server's cache.
        let result = if call.arguments.is_empty() && call.chosen_by == ChosenBy::Message {
            let mut statement = Statement::new(&*call.cql.text).with_page_size(call.page_size);
            statement.set_consistency(call.consistency);
            statement.set_is_idempotent(call.cql.is_idempotent);
            statement.set_timestamp(Some(TIMESTAMPS.next_timestamp()));
            Box::pin(connection.session.query_single_page(statement, (), start)).await
        } else {
            let mut prepared = self.prepare(&connection, call).await?;
            let bound = values::bind(&prepared, &call.arguments)?;
            prepared.set_timestamp(Some(TIMESTAMPS.next_timestamp()));
            Box::pin(connection.session.execute_single_page(&prepared, bound, start)).await
        };
        match result {
            Ok((result, PagingStateResponse::HasMorePages { state })) => {
                Ok((result.into_rows_result().ok(), Some(state)))
            }
            Ok((result, PagingStateResponse::NoMorePages)) => Ok((result.into_rows_result().ok(), None)),
            Err(error) => Err(self.failure(&connection, call, &error).await),
        }
    }

    /// Returns all rows as JSON, or with `prefers_value` only the first row's blob `value` if it has one.
    async fn run(&self, call: &Call<'_>, prefers_value: bool) -> Result<Response, Failure> {
        let mut all = Rows::default();
        let mut is_unapplied = false;
        let mut next = Some(PagingState::start());
        let started_at = tokio::time::Instant::now();
        while let Some(start) = next {
            if started_at.elapsed() > self.cluster.timeout + self.cluster.connect_timeout {
                return Err(Failure::retryable("reading all rows takes too long: set `page_size` or a `LIMIT`"));
            }
            let page;
            (page, next) = self.page(call, start).await?;
            let Some(page) = page else { break };
            if prefers_value && let Some(value) = rows::first_value(&page)? {
                return Ok(Response { data: Some(value), ..Response::ok() });
            }
            is_unapplied |= rows::is_unapplied(&page);
            rows::add(&mut all, &page)?;
        }

        Ok(Response { data: all.finish(), ..Response::ok() }.unapplied_if(is_unapplied, "the condition was not met"))
    }

    async fn run_action(
        &self,
        table: &str,
        key: String,
        action: Action,
        request: Option<&Values>,
    ) -> Result<Response, Failure> {
        let cql = Cql::of_action(table, &action);
        let mut call = self.configured(&cql, action_arguments(key.clone(), action));
        if let Some(request) = request {
            let strong = if cql.is_read { Consistency::All } else { Consistency::Quorum };
            call.consistency = self.consistency(&cql, request.text("consistency"), strong);
            if self.cluster.default_table.as_deref() != Some(table) {
                call.chosen_by = ChosenBy::Message;
            }
        }
        match self.run(&call, true).await? {
            Response { data: None, .. } if cql.is_read => {
                Err(Failure::retryable(format_args!("no results for key {key}")))
            }
            response => Ok(response.with_metadata("key", key)),
        }
    }

    async fn execute_request(&self, request: Request) -> Result<Response, Failure> {
        let (operation, values) = request.operation(OPERATIONS, &[])?;
        let action = match operation {
            "get" => Action::Get,
            "delete" => Action::Delete,
            "set" => Action::Set { value: request.data, ttl: values.number(keys::TTL.name) },
            _ => return self.execute_cql(operation == "query", &request.data, &values).await,
        };
        let table = match (values.optional("keyspace"), values.optional("table"), &self.cluster.default_table) {
            (Some(keyspace), Some(table), _) => table_name(keyspace, table)?,
            (.., Some(table)) => table.clone(),
            _ => return Err(Failure::permanent("set `keyspace` and `table`: the binding has no `default_table`")),
        };
        self.run_action(&table, values.text("key").to_owned(), action, Some(&values)).await
    }

    async fn execute_cql(&self, is_query: bool, data: &[u8], values: &Values) -> Result<Response, Failure> {
        let (cql, arguments) = Cql::of_request(data, values.optional("parameters"))?;
        let consistency = self.consistency(&cql, values.text("consistency"), Consistency::Quorum);
        let mut call = Call { cql: &cql, arguments, consistency, chosen_by: ChosenBy::Message, page_size: PAGE_SIZE };
        if !is_query {
            return self.run(&call, false).await;
        }
        let or_empty = |response: Response| Response { data: response.data.or_else(|| Some("[]".into())), ..response };
        if !values.has("page_size") && !values.has("next_token") {
            let is_json = values.text("format") == "json";
            return match self.run(&call, !is_json).await? {
                // A retry would repeat a write.
                Response { data: None, .. } if !is_json && cql.is_read => {
                    Err(Failure::retryable("no results for this query"))
                }
                response => Ok(or_empty(response)),
            };
        }
        call.page_size = values.text("page_size").parse().unwrap_or(PAGE_SIZE);
        let start = match values.optional("next_token").map(|token| URL_SAFE_NO_PAD.decode(token)) {
            None => PagingState::start(),
            Some(Ok(bytes)) => PagingState::new_from_raw_bytes(bytes),
            Some(Err(_)) => return Err(Failure::permanent("`next_token` is not the token of a response")),
        };
        let (page, next) = self.page(&call, start).await?;
        let mut found = Rows::default();
        page.map_or(Ok(()), |page| rows::add(&mut found, &page))?;
        let response = or_empty(Response { data: found.finish(), ..Response::ok() });
        Ok(match next.as_ref().and_then(PagingState::as_bytes_slice) {
            Some(state) => response.with_metadata("next_token", URL_SAFE_NO_PAD.encode(state)),
            None => response,
        })
    }

    fn arguments(&self, message: &Message) -> Result<Arguments, Failure> {
        match &self.mode {
            Mode::Requests => Ok(Vec::new()),
            Mode::Statement(configured) => configured.arguments(message),
            Mode::Keys(mapping) => mapping.resolve(message).map(|(key, action)| action_arguments(key, action)),
        }
    }

    /// Writes the first messages concurrently. The error is that of the first message.
    async fn write_all(&self, cql: &Cql, requests: &[Request], first: &Message) -> Result<BatchOutcome, Failure> {
        let call = self.configured(cql, self.arguments(first)?);
        let connection = self.cluster.connection().await?;
        let prepared = self.prepare(&connection, &call).await?;
        let mut rows = valid_prefix(requests, |request| values::bind(&prepared, &self.arguments(&request.message)?))?;
        if self.cluster.service == Service::Keyspaces {
            let mut partitions = BTreeSet::new();
            let is_new = |row: &&Bound| partitions.insert(prepared.compute_partition_key(*row).ok());
            rows.truncate(rows.iter().take_while(is_new).count());
        }
        let session = &connection.session;
        let has_failed = &AtomicBool::new(false);
        let mut writes = Vec::with_capacity(rows.len());
        for row in rows {
            let mut prepared = prepared.clone();
            prepared.set_timestamp(Some(TIMESTAMPS.next_timestamp()));
            // After a failure no write starts, and those in flight are awaited, so that none overtakes its retry.
            writes.push(async move {
                if has_failed.load(Ordering::Relaxed) {
                    return None;
                }
                let result = Box::pin(session.execute_unpaged(&prepared, row)).await;
                Some(result.map(drop).map_err(Box::new).inspect_err(|_| has_failed.store(true, Ordering::Relaxed)))
            });
        }
        let results: Vec<_> = stream::iter(writes).buffered(MAX_WRITES_IN_FLIGHT).collect().await;
        let confirmed =
            vec![Response::ok(); results.iter().take_while(|result| matches!(result, Some(Ok(())))).count()];
        Ok(match results.into_iter().nth(confirmed.len()) {
            Some(Some(Err(error))) => {
                BatchOutcome { confirmed, ..BatchOutcome::first_failed(self.failure(&connection, &call, &error).await) }
            }
            _ => BatchOutcome::confirmed(confirmed),
        })
    }

    fn default_table(&self) -> &str {
        self.cluster.default_table.as_deref().unwrap_or_default()
    }
}

#[async_trait]
impl Target for Cassandra {
    fn input_format(&self) -> InputFormat {
        if matches!(self.mode, Mode::Requests) { InputFormat::Requests } else { InputFormat::Messages }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        match &self.mode {
            Mode::Requests => self.execute_request(request).await,
            Mode::Statement(configured) => {
                self.run(&self.configured(&configured.cql, configured.arguments(&request.message)?), false).await
            }
            Mode::Keys(mapping) => {
                let (key, action) = mapping.resolve(&request.message)?;
                self.run_action(self.default_table(), key, action, None).await
            }
        }
    }

    fn batching(&self) -> Batching {
        match &self.mode {
            Mode::Statement(Configured { cql, .. }) if cql.is_idempotent && !cql.is_read => Batching::WAITING,
            Mode::Keys(mapping) => KeyMapping::batching(Some(mapping)),
            _ => Batching::NONE,
        }
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let first = requests.first().filter(|_| self.batching() != Batching::NONE).map(|first| &first.message);
        let written = match (&self.mode, first) {
            (Mode::Statement(configured), Some(first)) => self.write_all(&configured.cql, requests, first).await,
            (Mode::Keys(mapping), Some(first)) => match mapping.resolve(first) {
                Ok((_, action)) => {
                    self.write_all(&Cql::of_action(self.default_table(), &action), requests, first).await
                }
                Err(failure) => Err(failure),
            },
            _ => return BatchOutcome::one_by_one(self, requests).await,
        };
        written.unwrap_or_else(BatchOutcome::first_failed)
    }

    /// A call connects, prepares its statement, and waits for several rounds of writes or pages.
    fn max_duration(&self) -> Duration {
        DEFAULT_MAX_DURATION.max(2 * self.cluster.connect_timeout + 6 * self.cluster.timeout)
    }

    async fn probe(&self) -> Result<(), Failure> {
        let (cql, arguments) = Cql::of_request(b"SELECT key FROM system.local", None)?;
        let call =
            Call { cql: &cql, arguments, consistency: Consistency::One, chosen_by: ChosenBy::Message, page_size: 1 };
        crate::cloud::probed(self.page(&call, PagingState::start()).await)
    }

    async fn close(&self) {
        self.cluster.close();
    }
}
