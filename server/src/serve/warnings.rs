//! Warnings about configurations that are less secure than an operator might expect.

use std::net::SocketAddr;

use kubemq_listener::bind;

use crate::auth;

/// Logs the warnings for a node whose gRPC port is at `grpc`.
pub(super) fn warn_if_insecure(security: &auth::Options, grpc: SocketAddr) {
    let has_certificates = security.certificates.as_ref().is_some_and(|certificates| certificates.client_ca.is_some());
    let Some(tokens) = &security.tokens else {
        if security.policy.is_some() && !(has_certificates && security.client_id_from_certificate) {
            tracing::warn!(
                "the policy trusts the ClientID that each client claims: set authentication.enable or require client \
                 certificates to verify it"
            );
        }
        if bind::is_reachable_remotely(grpc) && !has_certificates {
            let missing =
                if security.certificates.is_some() { "no authentication" } else { "neither TLS nor authentication" };
            tracing::warn!(
                "{grpc} has {missing}: anyone who can reach it can read and write every message; keep the network \
                 private, or set grpc.bindAddress to 127.0.0.1"
            );
        }
        return;
    };
    if security.certificates.is_none() && bind::is_reachable_remotely(grpc) {
        tracing::warn!("{grpc} has no TLS: tokens can be intercepted and reused");
    }
    if security.policy.is_some()
        && !tokens.rules.require_client_id
        && tokens.rules.identity_claim.is_none()
        && !has_certificates
    {
        tracing::warn!(
            "a token without the claim ClientID can act as any client in the policy: set \
             authentication.identityClaim to the claim that names the client, or authentication.requireClientId"
        );
    }
}
