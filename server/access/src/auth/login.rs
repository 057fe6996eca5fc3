//! Signing in to the dashboard with OpenID Connect. The browser gets an ID token from the provider and sends it as a
//! bearer token. Such a token counts only on the management port.

use kubemq_proto::strings::Rejection;

use super::{Authenticated, ConnectionInfo, Credentials, Security};

/// The identity provider of the dashboard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginOptions {
    /// The provider's URL, as its tokens state it.
    pub issuer: String,
    /// The id of the public client.
    pub client_id: String,
    /// The claim that names the user.
    pub name_claim: String,
    /// The claim that lists the user's groups.
    pub groups_claim: String,
    /// The scopes that the dashboard requests.
    pub scopes: Vec<String>,
    /// The origins that the dashboard may call: the issuer's, and that of its token endpoint.
    pub origins: Vec<String>,
}

impl Security {
    /// Returns the identity provider of the dashboard, if it has one.
    pub fn login(&self) -> Option<&LoginOptions> {
        self.0.login.as_ref().map(|(options, _)| options)
    }

    /// Authenticates a caller of the management port: by an ID token of the dashboard's provider, or else like any
    /// client. A required certificate is required of both, but an ID token names the user whatever the certificate says.
    ///
    /// # Errors
    ///
    /// If credentials are missing or invalid.
    pub fn authenticate_operator(
        &self,
        credentials: &Credentials<'_>,
        peer: &ConnectionInfo,
    ) -> Result<Authenticated, Rejection> {
        if self.password_login(credentials).is_some() {
            return self.authenticate(credentials, peer);
        }
        let (Some((_, verifier)), Ok(token)) = (&self.0.login, credentials.token()) else {
            return self.authenticate(credentials, peer);
        };
        self.check_certificate(peer)?;

        let error = match verifier.verify(token, self.unix_seconds()) {
            Ok(claims) => return Ok(Authenticated { is_signed_in: true, ..self.authenticated(claims) }),
            Err(error) => error,
        };
        let rejection = Rejection::AuthenticationFailed(error.to_string());
        let Some(client_verifier) = self.client_verifier() else { return Err(rejection) };

        // One provider may sign both kinds of token. The useful error is that of the kind which this one is.
        let is_client_token = || match client_verifier.verify(token, self.unix_seconds()) {
            Ok(_) => true,
            Err(as_client) => !as_client.is_signed_by_other_key() && !as_client.is_for_other_recipient(),
        };
        self.authenticate(credentials, peer).map_err(|as_client| {
            let is_other_kind = error.is_signed_by_other_key() || (error.is_for_other_recipient() && is_client_token());
            if is_other_kind { as_client } else { rejection }
        })
    }

    /// Like [`Security::refresh_keys_for`], for the keys of the dashboard's provider.
    pub async fn refresh_login_keys_for(&self, credentials: &Credentials<'_>) -> bool {
        self.refresh(self.0.login.as_ref().map(|(_, verifier)| verifier), credentials).await
    }
}
