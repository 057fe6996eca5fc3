//! Whether a `try` would catch an error of the running term.
//!
//! Some functions accept more than jq's, so that a missing field does not fail a message: `null | ltrimstr("a")` is `null`.
//! But programs for jq may catch those errors. So these functions are strict within `try`, and lenient only where the
//! error would fail the message.

use std::cell::Cell;

thread_local! {
    static IS_STRICT: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn is_strict() -> bool {
    IS_STRICT.get()
}

pub(super) fn set_strict(is_strict: bool) {
    IS_STRICT.set(is_strict);
}
