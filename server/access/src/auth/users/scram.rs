//! The server's side of a SCRAM exchange (RFC 5802), without channel binding.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::password::{ScramHash, Verifiers};

/// An exchange that waits for the client's proof.
pub struct ScramExchange {
    hash: ScramHash,
    user: String,
    /// The start of the client's first message, which its final one must repeat.
    header: String,
    /// The rest of that message.
    client_first: String,
    client_nonce: String,
    /// The client's nonce, followed by the server's.
    nonce: String,
    challenge: String,
}

impl ScramExchange {
    /// Reads the client's first message. Returns `None` if it is malformed, or needs a feature that Kafka lacks too.
    pub(super) fn start(
        hash: ScramHash,
        message: &str,
        server_nonce: &str,
        verifiers_of: impl FnOnce(&str) -> Verifiers,
    ) -> Option<Self> {
        let (binding, rest) = message.split_once(',')?;
        let (acts_as, client_first) = rest.split_once(',')?;
        let mut attributes = client_first.split(',');
        // No user's name has a character that SCRAM escapes.
        let user = attributes.next()?.strip_prefix("n=")?;
        let client_nonce = attributes.next()?.strip_prefix("r=")?;

        let acts_as_itself = acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(user);
        if !matches!(binding, "n" | "y") || !acts_as_itself || client_nonce.is_empty() {
            return None;
        }

        let nonce = format!("{client_nonce}{server_nonce}");
        Some(Self {
            hash,
            user: user.to_owned(),
            header: format!("{binding},{acts_as},"),
            client_first: client_first.to_owned(),
            client_nonce: client_nonce.to_owned(),
            challenge: format!("r={nonce},{}", verifiers_of(user).scram_attributes()),
            nonce,
        })
    }

    /// Returns the name that the client claims.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the server's first message.
    #[must_use]
    pub fn challenge(&self) -> &str {
        &self.challenge
    }

    /// Checks the client's final message, and returns the server's if the client knows the password.
    pub(super) fn finish(&self, message: &str, verifiers: &Verifiers) -> Option<String> {
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let mut attributes = without_proof.split(',');
        let header = attributes.next()?.strip_prefix("c=")?;
        let before_nonce = attributes.next()?.strip_prefix("r=")?.strip_suffix(self.nonce.as_str())?;

        // librdkafka before 2.6.1 sends its own part of the nonce twice.
        let is_same_nonce = before_nonce.is_empty() || before_nonce == self.client_nonce;
        if !is_same_nonce || header != STANDARD.encode(&self.header) {
            return None;
        }

        let auth_message = format!("{},{},{without_proof}", self.client_first, self.challenge);
        let signature = verifiers.check_proof(self.hash, auth_message.as_bytes(), &STANDARD.decode(proof).ok()?)?;
        Some(format!("v={}", STANDARD.encode(signature)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The example in section 3 of RFC 7677.
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const CLIENT_FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const SERVER_FIRST: &str = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    const CLIENT_FINAL: &str =
        "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    const SERVER_FINAL: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    fn verifiers(password: &str) -> Verifiers {
        Verifiers::derive(password, &STANDARD.decode(SALT).unwrap())
    }

    fn decoy() -> Verifiers {
        Verifiers::decoy(&STANDARD.decode(SALT).unwrap())
    }

    fn start(message: &str, server_nonce: &str) -> Option<ScramExchange> {
        ScramExchange::start(ScramHash::Sha256, message, server_nonce, |_| decoy())
    }

    #[test]
    fn the_exchange_of_rfc_7677_succeeds() {
        let exchange = start(CLIENT_FIRST, SERVER_NONCE).unwrap();

        assert_eq!(exchange.challenge(), SERVER_FIRST);
        assert_eq!(exchange.finish(CLIENT_FINAL, &verifiers("pencil")).unwrap(), SERVER_FINAL);
    }

    #[test]
    fn a_proof_counts_only_for_its_password_and_its_exchange() {
        let right = verifiers("pencil");
        let exchange = start(CLIENT_FIRST, SERVER_NONCE).unwrap();
        assert_eq!(exchange.finish(CLIENT_FINAL, &verifiers("crayon")), None);
        assert_eq!(exchange.finish(CLIENT_FINAL, &decoy()), None);
        assert_eq!(exchange.finish(&CLIENT_FINAL.replace("dVQ=", "dVQA"), &right), None);

        let replay = start(CLIENT_FIRST, "another-nonce").unwrap();
        assert_eq!(replay.finish(CLIENT_FINAL, &right), None);

        let other_header = start(&CLIENT_FIRST.replace("n,,", "y,,"), SERVER_NONCE).unwrap();
        assert_eq!(other_header.finish(CLIENT_FINAL, &right), None);
    }

    #[test]
    fn first_messages_are_parsed_or_rejected() {
        for valid in ["y,,n=u,r=1", "n,a=u,n=u,r=1", "n,,n=u,r=1,tokenauth=false"] {
            assert_eq!(start(valid, "2").unwrap().user(), "u");
        }
        for invalid in ["", "n,,n=u", "n,,n=u,r=", "n,a=admin,n=u,r=1", "p=tls-unique,,n=u,r=1", "n,,m=x,n=u,r=1"] {
            assert!(start(invalid, "2").is_none(), "{invalid}");
        }
    }
}
