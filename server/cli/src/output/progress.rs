//! A line on standard error that shows the progress of long work. It appears only on a terminal.

use std::fmt;
use std::io::{self, IsTerminal as _, Write as _};

use kubemq_cli_text::escape;

/// The width of a bar, in columns.
const BAR_WIDTH: u64 = 20;
/// Returns to the start of the line and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

/// The line. Dropping it erases it.
#[derive(Debug, Default)]
pub struct Progress {
    shown: String,
}

impl Progress {
    /// Replaces the line.
    pub fn show(&mut self, text: fmt::Arguments<'_>) {
        let text = text.to_string();
        if text == self.shown || !io::stderr().is_terminal() {
            return;
        }
        // A line that wraps could not be erased.
        let columns = rustix::termios::tcgetwinsize(io::stderr()).map_or(0, |size| usize::from(size.ws_col));
        let line: String = escape::one_line(&text).chars().take(columns.checked_sub(1).unwrap_or(79)).collect();
        io::stderr().write_all(format!("{ERASE_LINE}{line}").as_bytes()).ok();
        self.shown = text;
    }

    /// Erases the line, so that other output can follow.
    pub fn clear(&mut self) {
        if !std::mem::take(&mut self.shown).is_empty() {
            io::stderr().write_all(ERASE_LINE.as_bytes()).ok();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Returns a bar and a percentage, such as `[#####---------------] 25%`.
pub(crate) fn bar(done: u64, total: u64) -> String {
    let share = |scale: u64| done.min(total).saturating_mul(scale).checked_div(total).unwrap_or(scale);
    let cells: String = (0..BAR_WIDTH).map(|cell| if cell < share(BAR_WIDTH) { '#' } else { '-' }).collect();
    format!("[{cells}] {}%", share(100))
}
