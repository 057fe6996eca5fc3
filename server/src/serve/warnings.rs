//! Warnings about configurations that are less secure than an operator might expect.

use std::net::SocketAddr;

use kubemq_listener::bind;

/// Returns the warnings for a node whose main port for clients is at `main`, and whose management port is at `http`.
pub(super) fn of_ports(security: &kubemq_security::Options, main: SocketAddr, http: SocketAddr) -> Vec<String> {
    let mut warnings = Vec::new();

    if security.policy_trusts_client_ids() {
        let text = if security.tokens.is_some() {
            "a token without the claim ClientID can act as any client in the policy: remove \
             `authentication.requireClientId: false`"
        } else {
            "the policy trusts the ClientID that each client claims: set authentication.enable or require client \
             certificates to verify it"
        };
        warnings.push(text.to_owned());
    }

    let has_tls = security.certificates.is_some();
    let serves_remote_clients = bind::is_reachable_remotely(main) && !security.local_only.clients;
    let serves_remote_operators = bind::is_reachable_remotely(http) && !security.local_only.management;
    if serves_remote_clients && !security.authenticates() {
        let missing = if has_tls { "no authentication" } else { "neither TLS nor authentication" };
        warnings.push(format!(
            "{main} has {missing}: anyone who can reach it can read and write every message; keep the network \
             private, or turn on authentication"
        ));
    } else if serves_remote_clients && !has_tls {
        let secrets = if security.users.is_some() { "passwords" } else { "tokens" };
        warnings.push(format!("{main} has no TLS: {secrets} can be intercepted and reused"));
    } else if serves_remote_operators && !has_tls && security.users.is_some() {
        warnings.push(format!("{http} has no TLS: passwords can be intercepted and reused"));
    }

    if security.is_api_open && !security.authenticates() && serves_remote_operators {
        warnings.push(format!("api.open is set: anyone who can reach {http} can read and delete messages"));
    } else if security.is_api_open && security.login.is_some() && security.policy.is_none() {
        warnings.push("api.open is set: anyone who can sign in can read and delete messages".to_owned());
    }
    warnings
}
