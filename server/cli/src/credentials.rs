//! The credentials with which a command and a broker authenticate each other: certificates and the access token, read
//! from flags, files or environment variables.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kubemq_schema::file::{decode_exactly, without_bom};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::output::Failure;

/// The start of a certificate or key in PEM format.
const PEM_PREFIX: &str = "-----BEGIN ";
/// The token claim that holds the client id.
const CLIENT_ID_CLAIM: &str = "ClientID";

/// The flags for authentication and TLS.
#[derive(Clone, Default, clap::Args)]
pub(crate) struct Credentials {
    /// The access token, or @FILE to read it from a file [default: $KUBEMQ_TOKEN]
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

/// Returns the flag's value, or else the environment variable's.
fn flag_or_env(flag: Option<&String>, variable: &str) -> Option<String> {
    flag.cloned().or_else(|| std::env::var(variable).ok()).filter(|text| !text.trim().is_empty())
}

fn read(path: &str, description: &str) -> Result<String, Failure> {
    let text = std::fs::read(path).map_err(|error| error.to_string()).and_then(decode_exactly);
    text.map(|text| without_bom(&text).to_owned())
        .map_err(|error| Failure::Usage(format!("could not read {description} from {path}: {error}")))
}

/// Returns the PEM text from the file that a flag or variable names. The value may also be the PEM text itself.
fn pem(value: Option<String>, description: &str) -> Result<Option<String>, Failure> {
    let Some(text) = value else { return Ok(None) };
    let text = if text.trim_start().starts_with(PEM_PREFIX) { text } else { read(&text, description)? };
    if text.contains(PEM_PREFIX) {
        Ok(Some(text))
    } else {
        Err(Failure::Usage(format!("{description} is not in PEM format")))
    }
}

impl Credentials {
    /// Returns the access token, if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the token's file cannot be read.
    pub(super) fn token(&self) -> Result<Option<String>, Failure> {
        let Some(token) = flag_or_env(self.token.as_ref(), "KUBEMQ_TOKEN") else { return Ok(None) };
        let text = match token.strip_prefix('@') {
            None => token,
            Some(path) => read(path, "the token")?,
        };
        Ok(Some(text.trim().to_owned()))
    }

    /// Returns the client id in the token, if it has one.
    pub(super) fn client(&self) -> Option<String> {
        let token = self.token().ok()??;
        let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
        let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
        claims[CLIENT_ID_CLAIM].as_str().map(str::to_owned)
    }

    /// Returns the TLS configuration, or `None` if neither the address nor the flags ask for TLS.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, or if only one of certificate and key is given.
    pub(super) fn tls(&self, is_required: bool) -> Result<Option<ClientTlsConfig>, Failure> {
        let ca = pem(flag_or_env(self.ca.as_ref(), "KUBEMQ_CA"), "the CA certificate")?;
        let certificate = pem(flag_or_env(self.cert.as_ref(), "KUBEMQ_CERT"), "the client certificate")?;
        let key = pem(flag_or_env(self.key.as_ref(), "KUBEMQ_KEY"), "the client certificate's key")?;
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
