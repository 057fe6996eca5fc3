//! Lists every limit of the program: its value, what happens when it is reached, its metric, and the test that reaches
//! it.
//!
//! `kubemq config reference` prints the list, and it is a page of the manual. The list enforces nothing: each limit is
//! defined where it is used, and the list refers to that constant or key.

mod table;
#[cfg(test)]
mod tests;

use crate::config::key::Key;
use crate::config::keys;
use crate::quantity::Quantity;

/// Returns the limits of this build.
pub fn all() -> impl Iterator<Item = &'static Limit> {
    table::AREAS.iter().flat_map(|area| area.limits)
}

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

impl Limit {
    /// Returns whether the limit has a metric, rather than a phrase that explains why it has none.
    #[must_use]
    pub fn has_metric(&self) -> bool {
        !self.metric.contains(' ')
    }

    fn markdown_row(&self) -> String {
        let value = match &self.value {
            LimitValue::Configured(key) if key.name == keys::MAX_CHANNELS.name => format!("`{}`, auto", key.name),
            LimitValue::Configured(key) => {
                format!("`{}`, {}", key.name, if key.default == "0" { "none" } else { key.default })
            }
            LimitValue::Fixed(quantity) => quantity.to_string(),
        };
        let metric = if self.has_metric() { format!("`{}`", self.metric) } else { self.metric.to_owned() };

        format!("| {} | {value} | {} | {metric} |\n", self.what, self.reached)
    }
}

/// Renders each area as a heading and a Markdown table: configurable limits first, then fixed ones, each in list order.
#[must_use]
pub fn markdown() -> String {
    let mut text = String::new();
    for area in table::AREAS {
        text.push_str(&format!("\n## {}\n\n", area.title));
        text.push_str("| Limit | Value | When it is reached | Metric |\n|---|---|---|---|\n");

        let mut limits: Vec<&Limit> = area.limits.iter().collect();
        limits.sort_by_key(|limit| matches!(limit.value, LimitValue::Fixed(_)));
        text.extend(limits.into_iter().map(Limit::markdown_row));
    }
    text
}
