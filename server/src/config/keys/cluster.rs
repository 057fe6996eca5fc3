//! Cluster keys: the nodes, and how they authenticate each other.

use kubemq_broker::{MIN_LEVEL, NEWEST_LEVEL};

use crate::config::key::Kind;

keys! {
    PEERS {
        name: "cluster.peers",
        aliases: &["cluster.replication.peers"],
        env: &["KUBEMQ_PEERS", "CLUSTER_PEERS", "CLUSTER_REPLICATION_PEERS"],
        kind: Kind::List,
        default: "",
        doc: "All nodes of the cluster, including this one, as a comma-separated list of name=host:port. It must be \
             the same on every node. A node finds its own entry by its name, which is set by `host`.",
        since: "0.3",
    }

    REPLICA {
        name: "cluster.replica",
        aliases: &[],
        env: &["CLUSTER_REPLICA"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether this node is a non-voting replica. It serves clients like any other node, but writes never wait \
             for it.",
        since: "0.3",
    }

    HOLD {
        name: "cluster.hold",
        aliases: &[],
        env: &["CLUSTER_HOLD"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether each start of this node puts the broker on hold, as a restore does: bindings, schedules, jobs, \
             retention and expiry are suspended until `kubemq cluster resume`. Set it on every node that starts on a \
             copy of a data directory. It also works on a standalone broker.",
        since: "0.4",
    }

    ROUTES {
        name: "cluster.routes",
        aliases: &[],
        env: &["CLUSTER_ROUTES"],
        kind: Kind::List,
        default: "",
        doc: "An alternative to `cluster.peers` on Kubernetes: the StatefulSet's headless service, as name:port. The \
             nodes are the first `cluster.size` pods, numbered from 0.",
        since: "0.3",
    }

    SIZE {
        name: "cluster.size",
        aliases: &[],
        env: &["CLUSTER_SIZE"],
        kind: Kind::Number { min: 0, max: 9, unit: "nodes" },
        default: "0",
        doc: "The number of nodes when `cluster.routes` is used; 0 means three. With 1, a node that has routes \
             is a cluster of one that other nodes can join, and any other node runs standalone.",
        since: "0.3",
    }

    ENABLE {
        name: "cluster.enable",
        aliases: &[],
        env: &["CLUSTER_ENABLE"],
        kind: Kind::Switch,
        default: "true",
        doc: "Whether the node joins the cluster that the other keys describe, if they describe one.",
        since: "0.3",
    }

    CLUSTER {
        name: "cluster.name",
        aliases: &[],
        env: &["CLUSTER_NAME"],
        kind: Kind::Text,
        default: "kubemq",
        doc: "The name of the cluster. Nodes and data directories that belong to another cluster are rejected.",
        since: "0.3",
    }

    CLUSTER_PORT {
        name: "cluster.port",
        aliases: &[],
        env: &["CLUSTER_PORT"],
        kind: Kind::Port,
        default: "5228",
        doc: "The port that the other nodes connect to. If this key is not set, the port of this node's entry in \
             `cluster.peers` is used.",
        since: "0.3",
    }

    CLUSTER_BIND {
        name: "cluster.bindAddress",
        aliases: &[],
        env: &["CLUSTER_BIND_ADDRESS"],
        kind: Kind::Address,
        default: "::",
        doc: "The address on which this node listens for other nodes. If this key is not set and all nodes are on \
             this machine, it listens on localhost only.",
        since: "0.3",
    }

    SECRET {
        name: "cluster.secret",
        aliases: &[],
        env: &["CLUSTER_SECRET"],
        kind: Kind::Secret,
        default: "",
        doc: "The shared secret with which nodes authenticate each other and encrypt their traffic. It must be the \
             same on every node and at least 16 characters long; `openssl rand -hex 32` generates one. A \
             cluster needs it or certificates, unless its nodes listen only on localhost.",
        since: "0.3",
    }

    SECRET_FILE {
        name: "cluster.secretFile",
        aliases: &[],
        env: &["CLUSTER_SECRET_FILE"],
        kind: Kind::File,
        default: "",
        doc: "A file that contains the secret, as an alternative to `cluster.secret`.",
        since: "0.3",
    }

    SECONDARY_SECRET {
        name: "cluster.secondarySecret",
        aliases: &[],
        env: &["CLUSTER_SECONDARY_SECRET"],
        kind: Kind::Secret,
        default: "",
        doc: "A second secret that other nodes may use instead of `cluster.secret`. Set it to the old secret while you \
             rotate to a new one, and remove it once every node has the new one.",
        since: "0.3",
    }

    SECONDARY_SECRET_FILE {
        name: "cluster.secondarySecretFile",
        aliases: &[],
        env: &["CLUSTER_SECONDARY_SECRET_FILE"],
        kind: Kind::File,
        default: "",
        doc: "A file that contains the second secret, as an alternative to `cluster.secondarySecret`.",
        since: "0.3",
    }

    NODE_CERTIFICATE {
        name: "cluster.tls.cert",
        aliases: &[],
        env: &["CLUSTER_TLS_CERT"],
        kind: Kind::File,
        default: "",
        doc: "An alternative to the secret: a PEM file with the certificate that identifies this node to the others. \
             It must be a server certificate, and may have any name. The certificate, key and CA files are reloaded \
             when they change.",
        since: "0.3",
    }

    NODE_KEY {
        name: "cluster.tls.key",
        aliases: &[],
        env: &["CLUSTER_TLS_KEY"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with the private key for `cluster.tls.cert`.",
        since: "0.3",
    }

    CLUSTER_CA {
        name: "cluster.tls.ca",
        aliases: &[],
        env: &["CLUSTER_TLS_CA"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with the cluster's certificate authority (CA). Any server with a certificate from this CA is \
             accepted as a node, so do not use the CA for anything else.",
        since: "0.3",
    }

    INSECURE {
        name: "cluster.insecure",
        aliases: &[],
        env: &["CLUSTER_INSECURE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Allows nodes on different machines to run without authentication and encryption. Anyone who can reach \
             the port can then read and change every message.",
        since: "0.3",
    }

    ELECTION_TIMEOUT {
        name: "cluster.electionTimeoutMilliseconds",
        aliases: &[],
        env: &["CLUSTER_ELECTION_TIMEOUT_MILLISECONDS"],
        kind: Kind::Number { min: 500, max: 10_000, unit: "milliseconds" },
        default: "500",
        doc: "How long the nodes keep to a leader that is silent. The heartbeat interval and the other timeouts between \
             nodes grow in proportion. The default suits round trips of up to 300 ms; beyond that, set four times the \
             round trip. A silent leader is replaced after about twice this time.",
        since: "0.4",
    }

    PROTOCOL {
        name: "cluster.protocol",
        aliases: &[],
        env: &["CLUSTER_PROTOCOL"],
        kind: Kind::Number { min: MIN_LEVEL as u64, max: NEWEST_LEVEL as u64, unit: "(a version; a cluster at a lower one must be finalized on 0.7.0 first, or upgraded by a stop)" },
        default: "9",
        doc: "The highest version of the peer protocol that this node uses. A version's features are enabled only \
             once all members support it, so a lower value on one node holds back the whole cluster.",
        since: "0.3",
    }
}
