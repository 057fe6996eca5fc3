//! Security keys: certificates, tokens and the authorization policy.

use crate::config::key::Kind;

keys! {
    CERTIFICATE_FILE {
        name: "security.cert.filename",
        aliases: &[],
        env: &["SECURITY_CERT_FILENAME"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with the server certificate, followed by any intermediate certificates. When it and its key \
             are set, the client and management ports accept only TLS. The peer port and `http` sources have their own \
             settings. The file is reloaded when it changes.",
        since: "0.3",
    }

    CERTIFICATE {
        name: "security.cert.data",
        aliases: &[],
        env: &["SECURITY_CERT_DATA"],
        kind: Kind::Secret,
        default: "",
        doc: "The server certificate as inline text, in PEM or base64. It takes precedence over the file.",
        since: "0.3",
    }

    KEY_FILE {
        name: "security.key.filename",
        aliases: &[],
        env: &["SECURITY_KEY_FILENAME"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with the certificate's private key.",
        since: "0.3",
    }

    KEY {
        name: "security.key.data",
        aliases: &[],
        env: &["SECURITY_KEY_DATA"],
        kind: Kind::Secret,
        default: "",
        doc: "The private key as inline text, in PEM or base64. It takes precedence over the file.",
        since: "0.3",
    }

    CLIENT_CA_FILE {
        name: "security.ca.filename",
        aliases: &[],
        env: &["SECURITY_CA_FILENAME"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with the certificate authorities (CAs) for client certificates. When it is set, every client \
             needs a certificate signed by one of them; only /health and /ready work without one.",
        since: "0.3",
    }

    CLIENT_CA {
        name: "security.ca.data",
        aliases: &[],
        env: &["SECURITY_CA_DATA"],
        kind: Kind::Secret,
        default: "",
        doc: "The client CAs as inline text, in PEM or base64. It takes precedence over the file.",
        since: "0.3",
    }

    CERTIFICATES_NAME_CLIENTS {
        name: "security.certificatesNameClients",
        aliases: &[],
        env: &["SECURITY_CERTIFICATES_NAME_CLIENTS"],
        kind: Kind::Switch,
        default: "true",
        doc: "Whether the name in a client's certificate is its identity. If false, the certificate \
             only allows the client to connect.",
        since: "0.3",
    }

    CERTIFICATE_NAME {
        name: "security.certificateName",
        aliases: &[],
        env: &["SECURITY_CERTIFICATE_NAME"],
        kind: Kind::Word(&["cn", "uri", "dns", "email"]),
        default: "cn",
        doc: "The field of a client certificate that names the client: the common name, or the first subject \
             alternative name (SAN) of the given type. With cn, a certificate without a common name is named by its \
             first SAN.",
        since: "0.3",
    }

    TOKENS {
        name: "authentication.enable",
        aliases: &[],
        env: &["AUTHENTICATION_ENABLE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether every call requires a token (JWT) or a user's password. \
             Only /health, /ready, the gRPC method Ping and the gRPC \
             health service work without one, as does the dashboard's sign-in page.",
        since: "0.3",
    }

    USERS {
        name: "authentication.users",
        aliases: &[],
        env: &["AUTHENTICATION_USERS"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether the users of `kubemq users` can log in with their passwords. A token key is then optional. It \
             requires `authentication.enable`.",
        since: "0.7",
    }

    ADMIN_PASSWORD {
        name: "authentication.adminPassword",
        aliases: &[],
        env: &["AUTHENTICATION_ADMIN_PASSWORD"],
        kind: Kind::Secret,
        default: "",
        doc: "The password of the user admin, who may do everything: 12 to 256 printable ASCII characters without \
             spaces. The user exists while this is set, and also works without a leader and after a restore.",
        since: "0.7",
    }

    TOKEN_TYPE {
        name: "authentication.type",
        aliases: &[],
        env: &["AUTHENTICATION_TYPE"],
        kind: Kind::Text,
        default: "",
        doc: "With oidc, tokens are verified against the OpenID Connect provider in `authentication.config`. A key \
             or URL in `authentication.jwtConfig` replaces only the provider's keys, not its issuer and audience.",
        since: "0.3",
    }

    PROVIDER {
        name: "authentication.config",
        aliases: &[],
        env: &["AUTHENTICATION_CONFIG"],
        kind: Kind::Secret,
        default: "",
        doc: "The OpenID Connect provider as JSON, optionally base64-encoded, with the fields issuer (its URL) and \
             clientID (the audience of its tokens).",
        since: "0.3",
    }

    PROVIDER_CA_FILE {
        name: "authentication.provider.caFile",
        aliases: &[],
        env: &["AUTHENTICATION_PROVIDER_CA_FILE"],
        kind: Kind::File,
        default: "",
        doc: "A PEM file with the CAs that verify the identity provider when its keys are fetched. They replace the \
             system's CAs.",
        since: "0.6",
    }

    PROVIDER_TOKEN_FILE {
        name: "authentication.provider.tokenFile",
        aliases: &[],
        env: &["AUTHENTICATION_PROVIDER_TOKEN_FILE"],
        kind: Kind::File,
        default: "",
        doc: "A file with a bearer token for fetching the provider's keys over HTTPS, as Kubernetes requires. It is \
             read for each fetch, so it may be rotated.",
        since: "0.6",
    }

    TOKEN_KEY {
        name: "authentication.jwtConfig.key",
        aliases: &[],
        env: &["AUTHENTICATION_JWT_CONFIG_KEY"],
        kind: Kind::Secret,
        default: "",
        doc: "The key that verifies tokens: the shared secret for HS256, HS384 and HS512, or the public key in PEM \
             for other algorithms. It takes precedence over the file.",
        since: "0.3",
    }

    TOKEN_KEY_FILE {
        name: "authentication.jwtConfig.filePath",
        aliases: &[],
        env: &["AUTHENTICATION_JWT_CONFIG_FILE_PATH"],
        kind: Kind::File,
        default: "",
        doc: "A file with the token key or with a key set (JWKS). It is reloaded when it changes.",
        since: "0.3",
    }

    TOKEN_KEY_URL {
        name: "authentication.jwtConfig.jwksUrl",
        aliases: &[],
        env: &["AUTHENTICATION_JWT_CONFIG_JWKS_URL"],
        kind: Kind::Url,
        default: "",
        doc: "The URL of an identity provider's public keys (JWKS). They are refetched every five minutes, and \
             when a token names an unknown key, but at most once in ten seconds.",
        since: "0.3",
    }

    SIGNATURE {
        name: "authentication.jwtConfig.signatureType",
        aliases: &[],
        env: &["AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE"],
        kind: Kind::Text,
        default: "",
        doc: "The signature algorithm of tokens: HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, \
             ES256, ES384 or EdDSA. It is optional with a key set.",
        since: "0.3",
    }

    AUDIENCE {
        name: "authentication.jwtConfig.audience",
        aliases: &[],
        env: &["AUTHENTICATION_JWT_CONFIG_AUDIENCE"],
        kind: Kind::List,
        default: "",
        doc: "The accepted audiences (aud); a token must name one of them. It is required with `jwksUrl`. \
             If empty, the audience is not checked.",
        since: "0.3",
    }

    ISSUER {
        name: "authentication.jwtConfig.issuer",
        aliases: &[],
        env: &["AUTHENTICATION_JWT_CONFIG_ISSUER"],
        kind: Kind::List,
        default: "",
        doc: "The accepted issuers (iss); a token must name one of them. If empty, the issuer is not checked.",
        since: "0.3",
    }

    LOCAL_KEY_FILE {
        name: "authentication.localTokens.filePath",
        aliases: &[],
        env: &["AUTHENTICATION_LOCAL_TOKENS_FILE_PATH"],
        kind: Kind::File,
        default: "",
        doc: "A file with a secret (HS256) for `kubemq token create`, whose tokens are then accepted beside an identity \
             provider's. They need the claims ClientID and exp, and may have groups. It is reloaded when it changes.",
        since: "0.6",
    }

    LOCAL_KEY {
        name: "authentication.localTokens.key",
        aliases: &[],
        env: &["AUTHENTICATION_LOCAL_TOKENS_KEY"],
        kind: Kind::Secret,
        default: "",
        doc: "The secret of local tokens as inline text. It takes precedence over the file.",
        since: "0.6",
    }

    REQUIRE_CLIENT_ID {
        name: "authentication.requireClientId",
        aliases: &[],
        env: &["AUTHENTICATION_REQUIRE_CLIENT_ID"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether a token must have the claim ClientID, which is then the caller's identity. \
             With a policy the default is true, unless certificates or `authentication.identityClaim` name the \
             clients. If false, a token without the claim is valid for any ClientID, and so for anything that the \
             policy allows any client to do.",
        since: "0.3",
    }

    IDENTITY_CLAIM {
        name: "authentication.identityClaim",
        aliases: &[],
        env: &["AUTHENTICATION_IDENTITY_CLAIM"],
        kind: Kind::Text,
        default: "",
        doc: "The claim that names the client, such as sub, azp or preferred_username; dots select a nested claim. \
             Every token must then have it, and its value is the caller's identity. If empty, the \
             claim is ClientID.",
        since: "0.3",
    }

    GROUPS_CLAIM {
        name: "authentication.groupsClaim",
        aliases: &[],
        env: &["AUTHENTICATION_GROUPS_CLAIM"],
        kind: Kind::Text,
        default: "groups",
        doc: "The claim that lists the caller's groups for the policy and `api.admins`, such as roles or \
             realm_access.roles.",
        since: "0.3",
    }

    POLICY {
        name: "authorization.enable",
        aliases: &[],
        env: &["AUTHORIZATION_ENABLE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether a policy controls which clients may read and write which channels. Anything that it does not \
             allow is denied.",
        since: "0.3",
    }

    POLICY_DATA {
        name: "authorization.policyData",
        aliases: &[],
        env: &["AUTHORIZATION_POLICY_DATA"],
        kind: Kind::Secret,
        default: "",
        doc: "The policy: a JSON list of rules, optionally base64-encoded. It takes precedence over the file, which \
             takes precedence over the URL.",
        since: "0.3",
    }

    POLICY_FILE {
        name: "authorization.filePath",
        aliases: &[],
        env: &["AUTHORIZATION_FILE_PATH"],
        kind: Kind::File,
        default: "",
        doc: "A file with the policy. It is reloaded when it changes; if the new version is invalid, the previous one \
             stays in effect.",
        since: "0.3",
    }

    POLICY_URL {
        name: "authorization.url",
        aliases: &[],
        env: &["AUTHORIZATION_URL"],
        kind: Kind::Url,
        default: "",
        doc: "The URL to fetch the policy from.",
        since: "0.3",
    }

    POLICY_RELOAD {
        name: "authorization.autoReload",
        aliases: &[],
        env: &["AUTHORIZATION_AUTO_RELOAD"],
        kind: Kind::Number { min: 0, max: 86_400, unit: "seconds" },
        default: "60",
        doc: "How often the policy is refetched from its URL; 0 means only at startup. With `compatibility: strict` the \
             default is 0.",
        since: "0.3",
    }

    POLICY_MATCHING {
        name: "authorization.legacyRegex",
        aliases: &[],
        env: &["AUTHORIZATION_LEGACY_REGEX"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether the policy's regular expressions may match any part of a name, as in KubeMQ 2.4, where foo.bar \
             also allows xfoo.bar9. If false, they must match the whole name.",
        since: "0.3",
    }
}
