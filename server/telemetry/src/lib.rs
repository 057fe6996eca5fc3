//! What a node reports about itself: logs, the export of [`Traces`], and the [`ChannelStats`] behind the metrics. It only
//! observes, and never changes the broker's state.
//!
//! Logging is structured, quiet by default, and text or JSON. Logs go to standard error, because standard output is for
//! command results. Our crates log at the configured level, whereas libraries normally log only errors. The server logs
//! no message bodies or tokens. Logging never blocks on the reader: see [`LogBuffer`].
//!
//! Start reading at [`start`].

mod channel_stats;
pub mod limits;
mod lines;
mod traces;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt};

pub use self::channel_stats::{ChannelStats, ChannelSums, OTHER_LABEL, StateStats, Sums};
pub use self::lines::{LogBuffer, LogWriterThread};
pub use self::traces::{Protocol, SpanCounters, TraceOptions, Traces};

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logging {
    /// The name of the min level that is logged.
    pub level: String,
    /// The log format.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, JSON elsewhere.
    Auto,
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Sends logs and panic messages to the log buffer.
pub fn start(logging: &Logging, lines: &LogBuffer) {
    let is_terminal = io::stderr().is_terminal();
    let writer = {
        let lines = lines.clone();
        move || lines.clone()
    };
    let has_colors = is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let layer = fmt::layer().with_writer(writer);
    let layer = if is_text(logging.format, is_terminal) {
        layer.with_ansi(has_colors).boxed()
    } else {
        layer.json().flatten_event(true).with_current_span(false).boxed()
    };
    // Only in tests is another subscriber already installed.
    tracing_subscriber::registry().with(layer.with_filter(filter(&logging.level))).try_init().ok();
    let lines = lines.clone();
    std::panic::set_hook(Box::new(move |panic| {
        let trace = Backtrace::capture();
        let is_captured = trace.status() == BacktraceStatus::Captured;
        lines.write_line(format_args!("{panic}{}", if is_captured { format!("\n{trace}") } else { String::new() }));
    }));
}

/// Returns whether to log text rather than JSON, given whether the output is a terminal.
#[must_use]
pub fn is_text(format: LogFormat, terminal: bool) -> bool {
    match format {
        LogFormat::Auto => terminal,
        LogFormat::Text => true,
        LogFormat::Json => false,
    }
}

fn filter(level: &str) -> Targets {
    let (ours, libraries) = match level {
        "trace" => (LevelFilter::TRACE, LevelFilter::DEBUG),
        "debug" => (LevelFilter::DEBUG, LevelFilter::INFO),
        "info" => (LevelFilter::INFO, LevelFilter::ERROR),
        "warn" => (LevelFilter::WARN, LevelFilter::ERROR),
        _ => (LevelFilter::ERROR, LevelFilter::ERROR),
    };
    let targets = Targets::new().with_default(libraries).with_target("kubemq", ours);
    targets
        // It warns about the acks of our own pings (see `server/ports/kubemq/src/grpc/connection.rs`).
        .with_target("h2::proto::ping_pong", LevelFilter::ERROR)
        // They log each rejected statement or failed connection as an error, and the binding reports those.
        .with_target("scylla", LevelFilter::OFF)
        .with_target("tiberius", LevelFilter::OFF)
        // Its only errors are for calls made during shutdown, and the caller receives those.
        .with_target("openraft::raft", LevelFilter::OFF)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn libraries_are_quiet_and_our_crates_log_at_the_configured_level() {
        let rows = [
            ("info", "kubemq_server::serve", Level::INFO, true),
            ("info", "kubemq_storage", Level::DEBUG, false),
            ("info", "openraft::core", Level::WARN, false),
            ("info", "openraft::core", Level::ERROR, true),
            ("info", "openraft::raft::raft_inner", Level::ERROR, false),
            ("debug", "kubemq_raft", Level::DEBUG, true),
            ("debug", "h2::proto", Level::DEBUG, false),
            ("trace", "h2::proto", Level::DEBUG, true),
            ("warn", "kubemq_server", Level::INFO, false),
            ("error", "kubemq_server", Level::ERROR, true),
            ("fatal", "kubemq_server", Level::WARN, false),
        ];
        for (level, target, line, expected) in rows {
            assert_eq!(filter(level).would_enable(target, &line), expected, "{line} of {target} at {level}");
        }
    }

    #[test]
    fn format_follows_the_terminal_unless_configured() {
        assert!(is_text(LogFormat::Auto, true) && !is_text(LogFormat::Auto, false));
        assert!(is_text(LogFormat::Text, false) && !is_text(LogFormat::Json, true));
    }
}
