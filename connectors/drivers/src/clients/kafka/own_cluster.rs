//! Rejects a binding that would copy a channel to itself through this broker's own Kafka port, where each topic is the
//! events-store channel of the same name.

use std::collections::BTreeSet;

use kubemq_connectors::check::is_partition_of;
use kubemq_connectors::template::Template;
use kubemq_connectors::{Failure, LocalChannels, Message};

/// Returns the channels at the other end of the binding if Kafka's cluster is this broker, and otherwise none.
pub(crate) fn shared_channels(local: &LocalChannels, cluster_id: Option<&str>) -> Vec<String> {
    if cluster_id == Some(&local.cluster_id) { local.names.clone() } else { Vec::new() }
}

/// Checks the topics of a source against the name templates of the channels that their records are sent to.
pub(crate) fn check_source(channels: &[String], topics: &BTreeSet<String>, is_mapped: bool) -> Result<(), Failure> {
    for topic in topics.iter().filter(|_| !channels.is_empty()) {
        let channel = if is_mapped { topic.clone() } else { String::new() };
        let message =
            Message { channel, tags: [("kafka.topic".to_owned(), topic.clone())].into(), ..Message::default() };
        let leads_back = |template: &String| {
            let name = Template::parse(template).and_then(|template| template.render(&message, str::to_owned));
            // An empty name means the message's own channel.
            name.is_ok_and(|name| name == *topic || (name.is_empty() && is_mapped))
        };
        if channels.iter().any(leads_back) {
            return Err(copied_to_itself(topic));
        }
    }
    Ok(())
}

/// Checks the topic of a target against the channels that its messages come from.
pub(crate) fn check_target(channels: &[String], topic: &str) -> Result<(), Failure> {
    let is_in_topic = |channel: &String| channel == topic || is_partition_of(channel, topic);
    if channels.iter().any(is_in_topic) { Err(copied_to_itself(topic)) } else { Ok(()) }
}

fn copied_to_itself(topic: &str) -> Failure {
    Failure::setup(format_args!(
        "`brokers` leads to this broker, where the topic `{topic}` is the channel `{topic}`, so the binding would copy \
         it to itself without end; use another topic or channel"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_topic_of_this_broker_that_leads_back_to_itself_is_rejected() {
        let local = LocalChannels { cluster_id: "here".to_owned(), names: vec!["t".to_owned()] };
        for (cluster_id, topic, is_loop) in
            [(Some("here"), "t", true), (Some("here"), "u", false), (Some("there"), "t", false), (None, "t", false)]
        {
            assert_eq!(check_target(&shared_channels(&local, cluster_id), topic).is_err(), is_loop);
        }
        assert!(check_target(&["t~1".to_owned()], "t").is_err());
        assert!(check_target(&["t~1".to_owned()], "u").is_ok());
        let topics = ["s".to_owned(), "t".to_owned()].into();
        for (channel, is_mapped, is_loop) in
            [("t", false, true), ("copy", true, false), ("", true, true), ("", false, false)]
        {
            assert_eq!(check_source(&[channel.to_owned()], &topics, is_mapped).is_err(), is_loop, "{channel}");
        }
    }
}
