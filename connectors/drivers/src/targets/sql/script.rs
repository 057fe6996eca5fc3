//! Runs the statements of an `exec` request, which take effect one by one. A retry must not repeat those that did.

use kubemq_connectors::Progress;

use super::session::{Output, Session, Statement, StatementError};
use super::text::{Quotes, TransactionControl, is_stateless, transaction_control, words};

/// Words with which a statement refers to something that an earlier one left in the session.
const SESSION_WORDS: [&str; 7] = ["currval", "found_rows", "last_insert_id", "lastval", "row_count", "set_config", "@"];

/// A failed script.
pub(super) struct ScriptError {
    pub(super) error: StatementError,
    /// Whether a retry can neither repeat the script nor continue it.
    pub(super) is_final: bool,
}

/// Runs the statements that earlier attempts have left. They can continue on another connection only if none of them
/// depends on its session.
pub(super) async fn run(
    session: &mut Session,
    statements: &[Statement<'_>],
    quotes: Quotes,
    progress: &mut Progress,
) -> Result<Output, ScriptError> {
    let is_resumable = statements.len() > 1 && statements.iter().all(|statement| is_independent(statement.sql, quotes));
    let mut output = Output::default();
    let mut is_in_transaction = false;
    let mut has_taken_effect = false;
    for (index, statement) in statements.iter().enumerate().skip(progress.steps) {
        if let Err(error) = session.run(statement, &mut output).await {
            return Err(ScriptError { error: error.at(index, statements.len()), is_final: has_taken_effect });
        }
        if is_resumable {
            progress.steps = index + 1;
            continue;
        }
        match transaction_control(statement.sql, quotes) {
            Some(TransactionControl::Begin) => is_in_transaction = true,
            Some(TransactionControl::Rollback) => is_in_transaction = false,
            Some(TransactionControl::Commit) => (is_in_transaction, has_taken_effect) = (false, true),
            None => has_taken_effect |= !is_in_transaction && !is_setting(statement.sql, quotes),
        }
    }
    Ok(output)
}

fn is_independent(sql: &str, quotes: Quotes) -> bool {
    let refers_to_session = |word: &str| SESSION_WORDS.iter().any(|known| known.eq_ignore_ascii_case(word));
    is_stateless(sql, quotes) && !words(sql, quotes).any(refers_to_session)
}

fn is_setting(sql: &str, quotes: Quotes) -> bool {
    words(sql, quotes).next().is_some_and(|word| word.eq_ignore_ascii_case("set") || word.eq_ignore_ascii_case("use"))
}
