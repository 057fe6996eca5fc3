//! Every bound of the program in one list: its value, what happens at it, the metric that shows it, the test that
//! shows it.
//!
//! `kubemq config reference` tells it, and it is a page of the manual. It bounds nothing itself: a bound stands where it
//! is used. Its tests hold it to the sources: a constant that is neither listed nor named as something
//! else, a value that is not the one in the source, a test or metric that does not exist, all are failures.

mod table;
#[cfg(test)]
mod tests;

pub use table::LIMITS;

use crate::config::key::Key;

/// One bound.
#[derive(Debug)]
pub struct Limit {
    /// What is bounded.
    pub what: &'static str,
    /// Where its value is from.
    pub value: BoundValue,
    /// What happens when it is reached.
    pub reached: &'static str,
    /// The metric that shows how near it is, with the label where one metric shows several; where there is nothing to
    /// fill up, words that say so. See [`Limit::has_metric`].
    pub metric: &'static str,
    /// The file and the name of the test that reaches it.
    pub test: (&'static str, &'static str),
}

/// Where the value of a bound is from.
#[derive(Debug)]
pub enum BoundValue {
    /// It is configured.
    Configured(&'static Key),
    /// It is fixed.
    Fixed {
        /// The source file and the constant or field in it.
        place: (&'static str, &'static str),
        /// The value as people read it.
        is: &'static str,
    },
}

impl Limit {
    const fn configured(
        key: &'static Key,
        what: &'static str,
        reached: &'static str,
        metric: &'static str,
        test: (&'static str, &'static str),
    ) -> Self {
        Self { what, value: BoundValue::Configured(key), reached, metric, test }
    }

    const fn fixed(
        place: (&'static str, &'static str),
        is: &'static str,
        what: &'static str,
        reached: &'static str,
        metric: &'static str,
        test: (&'static str, &'static str),
    ) -> Self {
        Self { what, value: BoundValue::Fixed { place, is }, reached, metric, test }
    }

    /// Returns whether a metric shows how near it is, and not words why none does.
    #[must_use]
    pub fn has_metric(&self) -> bool {
        !self.metric.contains(' ')
    }
}

/// Returns the list as a table in Markdown: first what is configured, then what is fixed, in the order of the list.
#[must_use]
pub fn markdown() -> String {
    let mut text = String::from("| Bound | Value | At the bound | Metric |\n|---|---|---|---|\n");
    let configured = |limit: &&Limit| matches!(limit.value, BoundValue::Configured(_));
    for limit in LIMITS.iter().filter(configured).chain(LIMITS.iter().filter(|limit| !configured(limit))) {
        let value = match &limit.value {
            BoundValue::Configured(key) => {
                format!("`{}`, {}", key.name, if key.default == "0" { "none" } else { key.default })
            }
            BoundValue::Fixed { is, .. } => (*is).to_owned(),
        };
        let metric = if limit.has_metric() { format!("`{}`", limit.metric) } else { limit.metric.to_owned() };
        text.push_str(&format!("| {} | {value} | {} | {metric} |\n", limit.what, limit.reached));
    }
    text
}
