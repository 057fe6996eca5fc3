//! `kubemq token`: issues tokens for trying out a server that requires them.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use kubemq_access::tokens::SignatureAlgorithm;
use kubemq_cli::output::{self, CommandOutcome, Failure};
use kubemq_runtime::{Clock, Random};
use kubemq_schema::{file, quantities};
use kubemq_security::{Grant, Source, issue};

use crate::config::flags::{self, Settings};
use crate::config::keys;

/// Create tokens for trying out authentication
#[derive(Debug, clap::Args)]
pub struct Token {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, clap::Subcommand)]
enum TokenCommand {
    Create(CreateToken),
}

/// Create a token for one client and print it
#[derive(Debug, clap::Args)]
#[command(mut_args = hide_server_flag, after_help = "Examples:
  kubemq token create orders --config tls/server.yaml > orders.token
  kubemq token create orders --group shop --ttl 1h --config tls/server.yaml
  kubemq token create orders --key-file private.pem --signature-type ES256
  kubemq queues send orders hello --client-id orders --token @orders.token

The key, signature type, audience, issuer and identity claim come from the
server's configuration. If that has a public key, pass the private key with
--key-file. If it has `authentication.localTokens`, that secret signs the token.

Exit codes: 0 success, 1 the token could not be created, 2 usage error.")]
struct CreateToken {
    /// The identity that the token proves, which rights and quotas go by
    name: String,
    /// A group of the client, for the policy and `api.admins`; may be repeated
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// How long the token is valid, such as 90s, 12h or 30d
    #[arg(long, value_name = "TIME", default_value = "30d")]
    ttl: String,
    /// File with the secret or private key to sign with
    #[arg(long, value_name = "FILE", value_parser = kubemq_cli::flags::path())]
    key_file: Option<PathBuf>,
    /// Signature algorithm, such as HS256 or ES256
    #[arg(long, value_name = "TYPE")]
    signature_type: Option<String>,
    #[command(flatten)]
    settings: Settings,
}

/// Hides the flags of [`Settings`] that have no effect on a token. They are still accepted.
fn hide_server_flag(flag: clap::Arg) -> clap::Arg {
    let is_shown =
        matches!(flag.get_long(), None | Some("group" | "ttl" | "key-file" | "signature-type" | "config" | "set"));
    flag.hide(!is_shown)
}

impl Token {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        let TokenCommand::Create(create) = self.command;
        output::finish(create.run())
    }
}

impl CreateToken {
    fn run(self) -> Result<CommandOutcome, Failure> {
        let name = self.name.trim();
        if name.is_empty() {
            return Err(Failure::Usage("the client name must not be empty".to_owned()));
        }
        let ttl_seconds =
            quantities::integer(&self.ttl, "seconds").map_err(|error| Failure::Usage(error.to_string()))?;
        kubemq_cli::flags::warn_if_no_unit(&self.ttl);
        let config = self.settings.without_cluster().load().map_err(|invalid| {
            flags::print_errors(&invalid);
            Failure::Failed("the configuration is invalid".to_owned())
        })?;
        let tokens = config.security.local_tokens.or(config.security.tokens);
        let requested = self.signature_type.as_deref().map(SignatureAlgorithm::from_name).transpose();
        let requested = requested.map_err(|error| Failure::Usage(error.to_string()))?;
        let algorithm = requested.or(tokens.as_ref().and_then(|tokens| tokens.algorithm));
        let Some(algorithm) = algorithm else {
            let text = "the signature type is unknown: pass the server's configuration with --config, or use \
                 --signature-type and --key-file. Beside an identity provider, set `authentication.localTokens.filePath`";
            return Err(Failure::Usage(text.to_owned()));
        };
        let key = match (self.key_file, tokens.as_ref().map(|tokens| &tokens.key)) {
            (Some(path), _) => Source::File(path),
            (None, Some(key)) if algorithm.uses_shared_secret() => key.clone(),
            _ => return Err(Failure::Usage("pass the signing key with --key-file".to_owned())),
        };
        let key = match key {
            Source::Text(text) => text,
            Source::File(path) => file::read_value(&path)
                .map_err(|error| Failure::Failed(format!("{} cannot be read: {error}", path.display())))?,
            Source::Url(_) | Source::Provider(_) => {
                return Err(Failure::Usage("pass the signing key with --key-file".to_owned()));
            }
        };
        let rules = tokens.map(|tokens| tokens.rules).unwrap_or_default();
        let mut id = [0; 16];
        Random::from_system().fill(&mut id);
        let grant = Grant {
            client: name.to_owned(),
            identity_claim: rules.identity_claim,
            groups: self.group,
            groups_claim: rules.groups_claim.unwrap_or_else(|| keys::GROUPS_CLAIM.default.to_owned()),
            ttl: Duration::from_secs(ttl_seconds),
            audience: rules.audience.into_iter().next(),
            issuer: rules.issuer.into_iter().next(),
            id: hex::encode(id),
        };
        let token = issue(&grant, algorithm, &key, Clock::real().wall());
        output::line(token.map_err(|error| Failure::Failed(error.to_string()))?)?;
        Ok(CommandOutcome::Done)
    }
}
