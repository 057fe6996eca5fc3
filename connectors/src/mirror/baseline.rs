//! What a source that reads only new records needs to tell them from the old ones.

use std::collections::BTreeSet;

use super::SourceTopic;

/// The max total size of the listed topics, which are one saved value.
const MAX_LIST_BYTES: usize = 48 << 10;

/// The state of a partitioned log when a binding began to read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Baseline {
    /// When the binding was defined, in milliseconds since the Unix epoch.
    pub defined_at_ms: u64,
    /// The topics that existed when it first connected, separated by spaces; `*` if they were too many.
    pub topics: String,
}

impl Baseline {
    /// Returns the baseline of a binding that has found these topics when it first connected.
    #[must_use]
    pub fn new<'a>(defined_at_ms: u64, topics: impl IntoIterator<Item = &'a SourceTopic>) -> Self {
        let existing: BTreeSet<&str> = topics.into_iter().filter(|it| it.problem.is_none()).map(identity).collect();
        let list = Vec::from_iter(existing).join(" ");

        Self { defined_at_ms, topics: if list.len() > MAX_LIST_BYTES { "*".to_owned() } else { list } }
    }

    /// Returns whether a topic is certainly newer than the binding, so that all its records are, whatever their timestamps.
    #[must_use]
    pub fn precedes(&self, topic: &SourceTopic) -> bool {
        self.topics != "*" && !self.topics.split(' ').any(|known| known == identity(topic))
    }
}

fn identity(topic: &SourceTopic) -> &str {
    if topic.id.is_empty() { &topic.name } else { &topic.id }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, id: &str) -> SourceTopic {
        SourceTopic { name: name.to_owned(), id: id.to_owned(), ..SourceTopic::default() }
    }

    #[test]
    fn only_a_topic_that_did_not_exist_is_new() {
        let missing = SourceTopic { problem: Some("it does not exist".to_owned()), ..topic("later", "") };
        let baseline = Baseline::new(0, &[topic("orders", "01"), topic("without-id", ""), missing]);

        let topics = [topic("orders", "01"), topic("without-id", ""), topic("orders", "02"), topic("later", "")];
        assert_eq!(topics.map(|topic| baseline.precedes(&topic)), [false, false, true, true]);
    }

    #[test]
    fn no_topic_counts_as_new_if_the_old_ones_were_too_many() {
        let topics: Vec<_> = (0..2000).map(|number| topic("t", &format!("{number:032x}"))).collect();

        assert!(!Baseline::new(0, &topics).precedes(&topic("later", "ff")));
    }
}
