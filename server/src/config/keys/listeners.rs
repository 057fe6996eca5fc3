//! Keys for the gRPC, REST and management ports.

use crate::config::key::{GIB, KIB, Kind};

keys! {
    GRPC_PORT {
        name: "grpc.port",
        aliases: &["connectors.grpc.port"],
        env: &["CONNECTORS_GRPC_PORT", "GRPC_PORT", "KUBEMQ_GRPC_PORT"],
        kind: Kind::Port,
        default: "50000",
        doc: "The port of the gRPC interface, which the SDKs use. 0 picks any free port.",
        since: "0.1",
    }

    GRPC_BIND {
        name: "grpc.bindAddress",
        aliases: &["connectors.grpc.bindAddress"],
        env: &["CONNECTORS_GRPC_BIND_ADDRESS", "GRPC_BIND_ADDRESS"],
        kind: Kind::Address,
        default: "::",
        doc: "The address that gRPC, REST, Kafka and AMQP listen on: :: for all interfaces, 0.0.0.0 for all IPv4 interfaces, \
             127.0.0.1 for localhost only. Until it is set, a broker without authentication rejects callers on other \
             machines. The variable KUBEMQ_DEFAULT_BIND_ADDRESS, which the image sets to ::, counts as its value if \
             it has no other.",
        since: "0.1",
    }

    GRPC_BODY {
        name: "grpc.bodyLimit",
        aliases: &["connectors.grpc.bodyLimit"],
        env: &["CONNECTORS_GRPC_BODY_LIMIT", "GRPC_BODY_LIMIT"],
        kind: Kind::Bytes { min: KIB, max: GIB },
        default: "104857600",
        doc: "The maximum size of a gRPC message in either direction.",
        since: "0.1",
    }

    GRPC_KEEPALIVE_INTERVAL {
        name: "grpc.keepaliveIntervalSeconds",
        aliases: &[],
        env: &["GRPC_KEEPALIVE_INTERVAL_SECONDS"],
        kind: Kind::Number { min: 1, max: 3600, unit: "seconds" },
        default: "30",
        doc: "How long a gRPC client may be silent before it gets a keepalive ping.",
        since: "0.5",
    }

    GRPC_KEEPALIVE_TIMEOUT {
        name: "grpc.keepaliveTimeoutSeconds",
        aliases: &[],
        env: &["GRPC_KEEPALIVE_TIMEOUT_SECONDS"],
        kind: Kind::Number { min: 1, max: 86_400, unit: "seconds" },
        default: "20",
        doc: "How long a gRPC client may take to respond to a keepalive ping before its connection is closed. The time \
             is extended while the client holds a message under the rule `processingTimeout`.",
        since: "0.5",
    }

    GRPC_COMPLETE_GO_POLLS {
        name: "grpc.completeGoPolls",
        aliases: &[],
        env: &["GRPC_COMPLETE_GO_POLLS"],
        kind: Kind::Switch,
        default: "true",
        doc: "Whether Go clients get an extra response for each poll that they have settled, if the poll's request id is \
             a UUID. kubemq-go 1.9 then frees the poll's messages and calls its `OnComplete`; otherwise its memory grows \
             without bound. Go 2 logs a warning for each. With `compatibility: strict` the default is false.",
        since: "0.7",
    }

    GRPC_VERSION {
        name: "grpc.reportedVersion",
        aliases: &[],
        env: &["GRPC_REPORTED_VERSION"],
        kind: Kind::Text,
        default: "2.6.0",
        doc: "The version that a ping reports, as three numbers. Some clients log a warning for a version that they \
             do not know. `kubemq --version` shows the program's real version.",
        since: "0.1",
    }

    REST_ENABLE {
        name: "rest.enable",
        aliases: &["connectors.rest.enable"],
        env: &["CONNECTORS_REST_ENABLE", "REST_ENABLE"],
        kind: Kind::Switch,
        default: "true",
        doc: "Whether the REST and WebSocket interface is enabled.",
        since: "0.2",
    }

    REST_PORT {
        name: "rest.port",
        aliases: &["connectors.rest.port"],
        env: &["CONNECTORS_REST_PORT", "REST_PORT", "KUBEMQ_REST_PORT"],
        kind: Kind::Port,
        default: "9090",
        doc: "The port of the REST and WebSocket interface. 0 picks any free port. If this key is not set and the \
             default port is in use, the node logs a warning and starts without the interface.",
        since: "0.2",
    }

    REST_BODY {
        name: "rest.bodyLimit",
        aliases: &["connectors.rest.bodyLimit"],
        env: &["CONNECTORS_REST_BODY_LIMIT", "REST_BODY_LIMIT"],
        kind: Kind::Bytes { min: KIB, max: GIB },
        default: "104857600",
        doc: "The maximum size of a REST request body or a WebSocket frame.",
        since: "0.2",
    }

    REST_READ_TIMEOUT {
        name: "rest.readTimeout",
        aliases: &["connectors.rest.readTimeout"],
        env: &["CONNECTORS_REST_READ_TIMEOUT", "REST_READ_TIMEOUT"],
        kind: Kind::Number { min: 0, max: 86_400, unit: "seconds" },
        default: "60",
        doc: "How long a client may take to send the body of a REST request; 0 means one day.",
        since: "0.3",
    }

    CORS_ORIGINS {
        name: "rest.cors.allowOrigins",
        aliases: &["connectors.rest.cors.allowOrigins"],
        env: &["CONNECTORS_REST_CORS_ALLOW_ORIGINS", "REST_CORS_ALLOW_ORIGINS"],
        kind: Kind::List,
        default: "local",
        doc: "The origins that may call REST and open WebSockets from a browser, such as https://shop.example. local \
             allows pages served from localhost, on any port. * allows any page that anyone on the network opens. \
             Clients other than browsers are not affected.",
        since: "0.3",
    }

    CORS_METHODS {
        name: "rest.cors.allowMethods",
        aliases: &["connectors.rest.cors.allowMethods"],
        env: &["CONNECTORS_REST_CORS_ALLOW_METHODS", "REST_CORS_ALLOW_METHODS"],
        kind: Kind::List,
        default: "GET,POST",
        doc: "The HTTP methods that allowed origins may use.",
        since: "0.3",
    }

    CORS_HEADERS {
        name: "rest.cors.allowHeaders",
        aliases: &["connectors.rest.cors.allowHeaders"],
        env: &["CONNECTORS_REST_CORS_ALLOW_HEADERS", "REST_CORS_ALLOW_HEADERS"],
        kind: Kind::List,
        default: "",
        doc: "The request headers that allowed origins may send. If empty, all are allowed.",
        since: "0.3",
    }

    CORS_CREDENTIALS {
        name: "rest.cors.allowCredentials",
        aliases: &["connectors.rest.cors.allowCredentials"],
        env: &["CONNECTORS_REST_CORS_ALLOW_CREDENTIALS", "REST_CORS_ALLOW_CREDENTIALS"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether browsers may include cookies and client certificates in requests from allowed origins.",
        since: "0.3",
    }

    CORS_EXPOSED {
        name: "rest.cors.exposeHeaders",
        aliases: &["connectors.rest.cors.exposeHeaders"],
        env: &["CONNECTORS_REST_CORS_EXPOSE_HEADERS", "REST_CORS_EXPOSE_HEADERS"],
        kind: Kind::List,
        default: "",
        doc: "The response headers that allowed origins may read in addition to the standard ones.",
        since: "0.3",
    }

    CORS_AGE {
        name: "rest.cors.maxAge",
        aliases: &["connectors.rest.cors.maxAge"],
        env: &["CONNECTORS_REST_CORS_MAX_AGE", "REST_CORS_MAX_AGE"],
        kind: Kind::Number { min: 0, max: 86_400, unit: "seconds" },
        default: "0",
        doc: "How long browsers may cache a preflight response; 0 leaves it to the browser.",
        since: "0.3",
    }

    API_PORT {
        name: "api.port",
        aliases: &[],
        env: &["API_PORT", "KUBEMQ_API_PORT"],
        kind: Kind::Port,
        default: "8080",
        doc: "The management port, which serves the dashboard, /api/v1, /health, /ready and /metrics. 0 picks any \
             free port.",
        since: "0.1",
    }

    API_ADMINS {
        name: "api.admins",
        aliases: &[],
        env: &["API_ADMINS"],
        kind: Kind::List,
        default: "",
        doc: "The admins, who may do everything on the management port: client names, or group:NAME for a group in a \
             token. Without authentication, a caller on localhost is an admin.",
        since: "0.3",
    }

    API_SOCKET {
        name: "api.socket",
        aliases: &[],
        env: &["KUBEMQ_API_SOCKET"],
        kind: Kind::Text,
        default: "",
        doc: "The path of a Unix socket that also serves the management API. Only the server's own user can use it, \
             and is an admin there without a token or TLS. Commands use it if they have this variable and no address.",
        since: "0.5",
    }

    API_HOSTS {
        name: "api.hosts",
        aliases: &[],
        env: &["API_HOSTS"],
        kind: Kind::List,
        default: "",
        doc: "The host names under which a broker without authentication is reached, for example through a proxy; * \
             allows all. On localhost, REST and the management port reject any other Host header, except an IP \
             address or localhost.",
        since: "0.3",
    }

    API_OPEN {
        name: "api.open",
        aliases: &[],
        env: &["API_OPEN"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether every caller of the management port may read, send and delete messages. By default, a caller \
             without credentials may only view figures, unless it is on localhost.",
        since: "0.3",
    }

    OIDC_ISSUER {
        name: "api.oidc.issuer",
        aliases: &[],
        env: &["API_OIDC_ISSUER"],
        kind: Kind::Text,
        default: "",
        doc: "The URL of the OpenID Connect provider with which users sign in to the dashboard. Its ID tokens count \
             only on the management port.",
        since: "0.3",
    }

    OIDC_CLIENT_ID {
        name: "api.oidc.clientId",
        aliases: &[],
        env: &["API_OIDC_CLIENT_ID"],
        kind: Kind::Text,
        default: "",
        doc: "The id of the dashboard's public client at that provider.",
        since: "0.3",
    }

    OIDC_NAME_CLAIM {
        name: "api.oidc.nameClaim",
        aliases: &[],
        env: &["API_OIDC_NAME_CLAIM"],
        kind: Kind::Text,
        default: "sub",
        doc: "The claim that names the user in `api.admins`, the policy and the audit trail. Choose one that users \
             cannot change themselves.",
        since: "0.3",
    }

    OIDC_GROUPS_CLAIM {
        name: "api.oidc.groupsClaim",
        aliases: &[],
        env: &["API_OIDC_GROUPS_CLAIM"],
        kind: Kind::Text,
        default: "groups",
        doc: "The claim that lists the user's groups for the policy and `api.admins`.",
        since: "0.3",
    }

    OIDC_CA_FILE {
        name: "api.oidc.caFile",
        aliases: &[],
        env: &["API_OIDC_CA_FILE"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with the CAs that verify the dashboard's provider. They replace the system's CAs.",
        since: "0.6",
    }

    OIDC_SCOPES {
        name: "api.oidc.scopes",
        aliases: &[],
        env: &["API_OIDC_SCOPES"],
        kind: Kind::List,
        default: "openid,profile,email",
        doc: "The scopes that the dashboard requests. Some providers need `groups` too.",
        since: "0.3",
    }

    OIDC_TOKEN_ORIGIN {
        name: "api.oidc.tokenOrigin",
        aliases: &[],
        env: &["API_OIDC_TOKEN_ORIGIN"],
        kind: Kind::Text,
        default: "",
        doc: "The origin of the provider's token endpoint, if it is not that of the issuer, as with Amazon Cognito.",
        since: "0.3",
    }

    API_BIND {
        name: "api.bindAddress",
        aliases: &[],
        env: &["API_BIND_ADDRESS"],
        kind: Kind::Address,
        default: "::",
        doc: "The address that the management interface listens on: :: for all interfaces, 0.0.0.0 for all IPv4 \
             interfaces, 127.0.0.1 for localhost only. Until it is set, a broker without authentication rejects \
             callers on other machines, also health probes. KUBEMQ_DEFAULT_BIND_ADDRESS applies here too.",
        since: "0.1",
    }
}
