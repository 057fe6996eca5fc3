//! Keys for the AMQP port. Their variables have a prefix, because other programs use names such as `AMQP_PORT`.

use crate::config::key::Kind;

keys! {
    AMQP_ENABLE {
        name: "amqp.enable",
        aliases: &[],
        env: &["KUBEMQ_AMQP_ENABLE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether RabbitMQ's clients can connect, with AMQP 0-9-1. An AMQP queue is the queue of the same name.",
        since: "0.8",
    }

    AMQP_PORT {
        name: "amqp.port",
        aliases: &[],
        env: &["KUBEMQ_AMQP_PORT"],
        kind: Kind::Port,
        default: "5672",
        doc: "The port for AMQP clients, on grpc.bindAddress. 0 picks any free port.",
        since: "0.8",
    }

    AMQP_VIRTUAL_HOSTS {
        name: "amqp.virtualHosts",
        aliases: &[],
        env: &["KUBEMQ_AMQP_VIRTUAL_HOSTS"],
        kind: Kind::List,
        default: "",
        doc: "The virtual hosts that AMQP clients may use besides /. In the virtual host shop, the queue orders is the \
             channel shop.orders.",
        since: "0.8",
    }

    AMQP_MAX_MESSAGE_BYTES {
        name: "amqp.maxMessageBytes",
        aliases: &[],
        env: &["KUBEMQ_AMQP_MAX_MESSAGE_BYTES"],
        kind: Kind::Bytes { min: 1, max: 512 << 20 },
        default: "16MiB",
        doc: "The max size of the body of a message that an AMQP client publishes. grpc.bodyLimit applies too.",
        since: "0.8",
    }
}
