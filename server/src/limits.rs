//! Lists every limit of the program: its value, what happens when it is reached, its metric, and the test that reaches
//! it.
//!
//! `kubemq config reference` prints the list, and it is a page of the manual. The list enforces nothing: each limit is
//! defined where it is used, and the list refers to that constant or key.

mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

pub use table::LIMITS;

use crate::config::key::Key;
use crate::config::keys;

/// One limit.
#[derive(Debug)]
pub struct Limit {
    /// What is limited.
    pub what: &'static str,
    /// Where the value comes from.
    pub value: LimitValue,
    /// What happens when the limit is reached.
    pub reached: &'static str,
    /// The metric that shows how close usage is to the limit, with a label if the metric covers several limits. If
    /// nothing accumulates, a phrase that says so. See [`Limit::has_metric`].
    pub metric: &'static str,
    /// The name of the test that reaches the limit.
    pub test: &'static str,
}

/// Where a limit's value comes from.
#[derive(Debug)]
pub enum LimitValue {
    /// A configuration key.
    Configured(&'static Key),
    /// A constant.
    Fixed(Quantity),
}

/// The value of a fixed limit, with its unit.
#[derive(Clone, Copy, Debug)]
pub enum Quantity {
    /// A number of things.
    Count(u64),
    /// A size.
    Bytes(u64),
    /// A duration.
    Time(Duration),
}

impl fmt::Display for Quantity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Count(count) if count < 1000 => write!(out, "{count}"),
            Self::Count(count) => write!(out, "{},{:03}", Self::Count(count / 1000), count % 1000),
            Self::Bytes(bytes) => {
                let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
                let (size, unit) = units.into_iter().find(|(size, _)| bytes % size == 0).unwrap_or((1, "bytes"));
                write!(out, "{} {unit}", bytes / size)
            }
            Self::Time(time) if time.subsec_nanos() == 0 => write!(out, "{} s", time.as_secs()),
            Self::Time(time) => write!(out, "{} ms", time.as_millis()),
        }
    }
}

impl Limit {
    const fn configured(
        key: &'static Key,
        what: &'static str,
        reached: &'static str,
        metric: &'static str,
        test: &'static str,
    ) -> Self {
        Self { what, value: LimitValue::Configured(key), reached, metric, test }
    }

    const fn fixed(
        quantity: Quantity,
        what: &'static str,
        reached: &'static str,
        metric: &'static str,
        test: &'static str,
    ) -> Self {
        Self { what, value: LimitValue::Fixed(quantity), reached, metric, test }
    }

    /// Returns whether the limit has a metric, rather than a phrase that explains why it has none.
    #[must_use]
    pub fn has_metric(&self) -> bool {
        !self.metric.contains(' ')
    }
}

/// Renders the list as a Markdown table: configurable limits first, then fixed ones, each in list order.
#[must_use]
pub fn markdown() -> String {
    let mut text = String::from("| Limit | Value | When it is reached | Metric |\n|---|---|---|---|\n");
    let configured = |limit: &&Limit| matches!(limit.value, LimitValue::Configured(_));
    for limit in LIMITS.iter().filter(configured).chain(LIMITS.iter().filter(|limit| !configured(limit))) {
        let value = match &limit.value {
            LimitValue::Configured(key) if key.name == keys::MAX_CHANNELS.name => format!("`{}`, auto", key.name),
            LimitValue::Configured(key) => {
                format!("`{}`, {}", key.name, if key.default == "0" { "none" } else { key.default })
            }
            LimitValue::Fixed(quantity) => quantity.to_string(),
        };
        let metric = if limit.has_metric() { format!("`{}`", limit.metric) } else { limit.metric.to_owned() };
        text.push_str(&format!("| {} | {value} | {} | {metric} |\n", limit.what, limit.reached));
    }
    text
}
