//! Open Kafka transactions: listing them, aborting one, and reporting those that hold readers back.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_api::{
    ChannelKind, DryRunQuery, Finding, FindingCode, Page, Severity, Transaction, TransactionAbort, TransactionQuery,
    TransactionTopic,
};
use kubemq_api_codec::time;
use kubemq_management::offsets::SubscriberName;
use kubemq_management::state::catch_up;
use kubemq_management::transactions::{self, Blocker, TransactionKey};

use super::extract::{Json, Query};
use super::findings::MAX_SUBJECTS;
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::finding;

/// The max number of readers that a finding names.
const MAX_NAMED_READERS: usize = 3;
/// Marks the status of a binding that waits behind a transaction.
pub(super) const BEHIND_TRANSACTION: &str = "it waits behind";
/// What to do about a transaction that holds readers back.
pub(super) const BLOCKER_ADVICE: &str = "Check its producer: readers go on when it commits, restarts or times out. If it \
    is gone, `kubemq transactions abort` discards the transaction's records now.";

pub(super) fn routes() -> Routes {
    routes! {
        get "/transactions" => list_transactions,
        post "/transactions/abort" => abort_transaction,
    }
}

/// Lists the open transactions of Kafka producers, the oldest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/transactions",
    tag = "transactions",
    params(TransactionQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Transaction>)),
))]
async fn list_transactions(
    call: Call,
    Query(query): Query<TransactionQuery>,
) -> Result<Json<Page<Transaction>>, Problem> {
    let mut pager = Pager::<(u64, u64), TransactionKey>::new(query.limit, query.cursor.as_deref())?;
    let stale = !catch_up(&call.gateway).await;
    for key in transactions::list(&call.session, query.topic.as_deref())? {
        pager.offer((key.first_entry, key.producer), key);
    }

    let Page { items, next, total, missing, .. } = pager.finish();
    let items = items.into_iter().filter_map(|key| transactions::describe(&call.session, key)).map(describe).collect();
    Ok(Json(Page { items, next, total, stale, missing }))
}

/// Aborts an open transaction: its records and offsets are discarded, and its producer cannot commit it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/transactions/abort",
    tag = "transactions",
    params(DryRunQuery),
    request_body(content = TransactionAbort, example = json!({"transactionalId": "billing-1"})),
    security(("token" = ["write"])),
    responses((status = OK, body = Transaction, description = "The transaction as it was.")),
))]
async fn abort_transaction(
    call: Call,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(TransactionAbort { transactional_id, first_entry }): Json<TransactionAbort>,
) -> Result<Json<Transaction>, Problem> {
    call.require_leader().await?;

    Ok(Json(describe(transactions::abort(&call.session, &transactional_id, first_entry, dry_run).await?)))
}

fn describe(transaction: transactions::Transaction) -> Transaction {
    let records = transaction.records();
    let topics = transaction.topics.into_iter().map(|(name, written)| TransactionTopic {
        name: name.to_string(),
        partitions: written.partitions,
        records: written.records,
    });

    Transaction {
        transactional_id: transaction.id.to_string(),
        first_entry: transaction.key.first_entry,
        began_at: time::format(transaction.began_at),
        age_ms: u64::try_from(transaction.age.as_millis()).unwrap_or(u64::MAX),
        timeout_ms: transaction.timeout_ms,
        records,
        topics: topics.collect(),
        groups: transaction.groups,
        can_abort: transaction.can_abort,
    }
}

/// Reports the oldest transactions that hold the readers of a topic back, and counts the others in `omitted`.
pub(super) fn findings(call: &Call, omitted: &mut BTreeMap<FindingCode, u64>) -> Vec<Finding> {
    let code = FindingCode::TransactionBlocking;
    let blockers = transactions::blockers(&call.session);
    let offset_blockers = transactions::offset_blockers(&call.session);
    let count = blockers.len() + offset_blockers.len();
    if count > MAX_SUBJECTS {
        omitted.insert(code, (count - MAX_SUBJECTS) as u64);
    }

    let report = |blocker: &Blocker, readers: String| {
        let summary = format!("In {}, {readers} behind {}.", blocker.channel, describe_blocker(blocker));
        let found = finding(code, Severity::Warning, summary, BLOCKER_ADVICE);
        Finding { subject: Some(blocker.channel.to_string()), kind: Some(ChannelKind::EventsStore), ..found }
    };
    let of_records = blockers.iter().map(|it| report(it, who_waits(&transactions::waiting_readers(&call.session, it))));
    let of_offsets = offset_blockers
        .iter()
        .map(|(it, group)| report(it, format!("a consumer that joins group {group} has to wait")));

    of_records.chain(of_offsets).take(MAX_SUBJECTS).collect()
}

/// Returns a phrase that names a transaction, with its age and its timeout.
pub(super) fn describe_blocker(blocker: &Blocker) -> String {
    let name = blocker.id.as_ref().map_or_else(|| "a transaction".to_owned(), |id| format!("the transaction {id:?}"));
    let age = blocker.age.as_secs();
    let timeout = blocker.timeout.as_secs();

    format!("{name}, which has been open for {age} s and times out at {timeout} s")
}

/// Returns the subject and the verb of a sentence, such as "group a and client b wait".
fn who_waits(readers: &BTreeSet<SubscriberName>) -> String {
    let named = readers.iter().take(MAX_NAMED_READERS);
    let mut names: Vec<String> = named.map(|reader| format!("{} {}", reader.type_name(), reader.name)).collect();
    if readers.len() > MAX_NAMED_READERS {
        names.push(format!("{} more", readers.len() - MAX_NAMED_READERS));
    }

    match &names[..] {
        [] => "any reader of committed events has to wait".to_owned(),
        [only] => format!("{only} waits"),
        [first @ .., last] => format!("{} and {last} wait", first.join(", ")),
    }
}
