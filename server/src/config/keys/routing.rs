//! Keys for routing one message to several channels.

use crate::config::key::Kind;

keys! {
    ROUTING {
        name: "routing.enable",
        aliases: &[],
        env: &["ROUTING_ENABLE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether a message that a client sends to a name with `;` or `:`, such as `a;events:b;route:c`, goes to \
             several channels. If false, those characters are part of the channel's name.",
        since: "0.3",
    }

    ROUTING_DATA {
        name: "routing.data",
        aliases: &[],
        env: &["ROUTING_DATA"],
        kind: Kind::Text,
        default: "",
        doc: "The routing table for `route:NAME`: a JSON list of entries with `Key` and `Routes`, optionally \
             base64-encoded. It takes precedence over the file, which takes precedence over the URL.",
        since: "0.3",
    }

    ROUTING_FILE {
        name: "routing.filePath",
        aliases: &[],
        env: &["ROUTING_FILE_PATH"],
        kind: Kind::File,
        default: "",
        doc: "A file with the routing table. It is reloaded when it changes; if the new version is invalid, the \
             previous one stays in effect.",
        since: "0.3",
    }

    ROUTING_URL {
        name: "routing.url",
        aliases: &[],
        env: &["ROUTING_URL"],
        kind: Kind::Url,
        default: "",
        doc: "The URL to fetch the routing table from.",
        since: "0.3",
    }

    ROUTING_RELOAD {
        name: "routing.autoReload",
        aliases: &[],
        env: &["ROUTING_AUTO_RELOAD"],
        kind: Kind::Number { min: 0, max: 86_400, unit: "seconds" },
        default: "0",
        doc: "How often the routing table is refetched from its URL; 0 means only at startup.",
        since: "0.3",
    }
}
