//! Whether a `try` would catch an error of the running term.
//!
//! Some functions accept more than jq's, as they did in release 0.4.0: `null | ltrimstr("a")` is `null`. But programs for
//! jq and for release 0.5.0 may catch those errors. So these functions are strict within `try`, and lenient only where the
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
