//! The credentials with which a command and a broker authenticate each other: certificates and the access token, read
//! from flags, environment variables or a context, and from the files that these name.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kubemq_schema::{file, home, text};
use serde::{Deserialize, Serialize};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::variable;
use crate::output::Failure;

/// The start of a certificate or key in PEM format.
const PEM_PREFIX: &str = "-----BEGIN ";
/// The token claim that holds the client id.
const CLIENT_ID_CLAIM: &str = "ClientID";

/// The flags for authentication and TLS. An empty value counts as none, but still overrides a variable or a context.
#[derive(Clone, Default, Serialize, Deserialize, clap::Args)]
#[serde(default)]
pub(crate) struct Credentials {
    /// The access token or a user's NAME:PASSWORD, or @FILE to read it from a file [default: $KUBEMQ_TOKEN]
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "Connection")]
    token: Option<String>,

    /// The CA certificate for verifying the broker, in PEM; enables TLS [default: $KUBEMQ_CA, or the system's CAs if
    /// the address starts with https://]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    ca: Option<String>,

    /// The client certificate, in PEM [default: $KUBEMQ_CERT]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    cert: Option<String>,

    /// The client certificate's private key, in PEM [default: $KUBEMQ_KEY]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    key: Option<String>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials(…)")
    }
}

fn non_empty(value: Option<&String>) -> Option<String> {
    value.filter(|text| !text.trim().is_empty()).cloned()
}

fn is_pem(text: &str) -> bool {
    text.contains(PEM_PREFIX)
}

fn read(path: &str, description: &str) -> Result<String, Failure> {
    file::read_value(&home::expand(path))
        .map_err(|error| Failure::Usage(format!("could not read {description} from {path}: {error}")))
}

/// Decodes a value that may be the contents of a file, as in `"$(cat FILE)"`.
fn inline(value: &str, description: &str) -> Result<String, Failure> {
    text::decode(value.as_bytes()).map_err(|error| Failure::Usage(format!("could not read {description}: {error}")))
}

/// Returns the value of a flag, or for `@FILE` the text of that file.
pub(crate) fn read_secret(value: &str, description: &str) -> Result<String, Failure> {
    let text = match value.strip_prefix('@') {
        None => inline(value, description)?,
        Some(path) => read(path, description)?,
    };
    Ok(text.trim().to_owned())
}

/// Returns the PEM text from the file that a flag or variable names. The value may also be the PEM text itself.
fn pem(value: Option<String>, description: &str) -> Result<Option<String>, Failure> {
    let Some(text) = value else { return Ok(None) };
    let text = if is_pem(&text) { inline(&text, description)? } else { read(&text, description)? };
    if text.contains(PEM_PREFIX) {
        Ok(Some(text))
    } else {
        Err(Failure::Usage(format!("{description} is not in PEM format")))
    }
}

impl Credentials {
    pub(crate) fn from_environment() -> Self {
        let [token, ca, cert, key] = ["KUBEMQ_TOKEN", "KUBEMQ_CA", "KUBEMQ_CERT", "KUBEMQ_KEY"].map(variable);
        Self { token, ca, cert, key }
    }

    /// Takes what is not set here from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        let token = self.token.or(other.token);
        let ca = self.ca.or(other.ca);
        Self { token, ca, cert: self.cert.or(other.cert), key: self.key.or(other.key) }
    }

    /// Makes the paths absolute, and checks that the files can be used.
    pub(crate) fn for_any_directory(self) -> Result<Self, Failure> {
        let absolute = |path: &str| {
            std::path::absolute(home::expand(path)).map_or_else(|_| path.into(), |it| it.display().to_string())
        };
        let [ca, cert, key] = [self.ca, self.cert, self.key]
            .map(|value| non_empty(value.as_ref()).map(|text| if is_pem(&text) { text } else { absolute(&text) }));
        let token = non_empty(self.token.as_ref())
            .map(|token| token.strip_prefix('@').map(|path| format!("@{}", absolute(path))).unwrap_or(token));
        let credentials = Self { token, ca, cert, key };
        credentials.token()?;
        credentials.tls(false)?;
        Ok(credentials)
    }

    /// Returns the names of the flags that have a value.
    pub(crate) fn kinds(&self) -> Vec<&'static str> {
        let all = [("ca", &self.ca), ("cert", &self.cert), ("token", &self.token)];
        all.into_iter().filter_map(|(name, value)| value.as_ref().map(|_| name)).collect()
    }

    /// Returns the access token, if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the token's file cannot be read.
    pub(crate) fn token(&self) -> Result<Option<String>, Failure> {
        non_empty(self.token.as_ref()).map(|token| read_secret(&token, "the token")).transpose()
    }

    /// Returns whether there is a token or a client certificate.
    pub(crate) fn may_name_client(&self) -> bool {
        non_empty(self.token.as_ref()).is_some() || non_empty(self.cert.as_ref()).is_some()
    }

    /// Returns the user's name, or the client id in the token's standard claim if it has one.
    pub(crate) fn client(&self) -> Option<String> {
        let token = self.token().ok()??;
        if let Some((user, _)) = token.split_once(':') {
            return Some(user.to_owned());
        }

        let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
        let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
        claims[CLIENT_ID_CLAIM].as_str().map(str::to_owned)
    }

    /// Returns the TLS configuration, or `None` if neither the address nor the flags ask for TLS.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, or if only one of certificate and key is given.
    pub(crate) fn tls(&self, is_required: bool) -> Result<Option<ClientTlsConfig>, Failure> {
        let ca = pem(non_empty(self.ca.as_ref()), "the CA certificate")?;
        let certificate = pem(non_empty(self.cert.as_ref()), "the client certificate")?;
        let key = pem(non_empty(self.key.as_ref()), "the client certificate's key")?;
        let identity = match (certificate, key) {
            (Some(certificate), Some(key)) => Some(Identity::from_pem(certificate, key)),
            (None, None) => None,
            _ => return Err(Failure::Usage("--cert and --key must be used together".to_owned())),
        };
        if !is_required && ca.is_none() && identity.is_none() {
            return Ok(None);
        }
        let config = match ca {
            Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        Ok(Some(match identity {
            Some(identity) => config.identity(identity),
            None => config,
        }))
    }
}
