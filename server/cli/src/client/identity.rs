//! Which client id a command uses.

use kubemq_api::IDENTITY_HEADER;
use kubemq_proto::id;
use kubemq_proto::kubemq::Empty;
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;
use kubemq_runtime::{Random, Runtime};
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::{CALL_TIMEOUT, Client, Connection};
use crate::output::Failure;

/// The client id if neither a flag, a context nor the credentials name one.
const DEFAULT_CLIENT_ID: &str = "kubemq-cli";

/// Returns a new client id under which a subscription to stored events affects no other subscriber's offset.
#[must_use]
pub fn one_off_client_id(random: &Random) -> String {
    format!("{ONE_OFF_CLIENT_PREFIX}{}", id::nuid(random))
}

impl Connection {
    /// Returns the client id to use. Call this after [`Self::connect`].
    #[must_use]
    pub fn client_id(&self) -> String {
        self.configured_client_id().or_else(|| self.identity()).unwrap_or(DEFAULT_CLIENT_ID).to_owned()
    }

    /// Returns the client id for a subscription to stored events. Credentials may belong to a service, so only the flag
    /// `--client-id` selects the saved offset of the client that they name.
    pub(crate) fn subscriber_id(&self, random: &Random) -> String {
        let chosen = if self.identity().is_some() { self.client_id.as_deref() } else { self.configured_client_id() };

        match chosen {
            None | Some(DEFAULT_CLIENT_ID) => one_off_client_id(random),
            Some(client) => client.to_owned(),
        }
    }

    fn configured_client_id(&self) -> Option<&str> {
        self.context().ok()?.client_id.as_deref()
    }

    fn identity(&self) -> Option<&str> {
        self.identity.get()?.as_deref()
    }

    /// Asks the broker which client the credentials name. Only the broker knows which claim or field counts.
    pub(super) async fn learn_identity(&self, mut client: Client, runtime: &Runtime) -> Result<(), Failure> {
        let credentials = &self.context()?.credentials;
        if self.client_id.is_some() || self.identity.get().is_some() || !credentials.may_name_client() {
            return Ok(());
        }

        let mut request = Request::new(Empty {});
        request.metadata_mut().insert_bin(IDENTITY_HEADER, MetadataValue::from_bytes(b"?"));
        // If the credentials are rejected, the command's own call reports that.
        let response = runtime.clock.timeout(CALL_TIMEOUT, client.ping(request)).await.ok().and_then(Result::ok);
        let reported = response.as_ref().and_then(|it| it.metadata().get_bin(IDENTITY_HEADER)?.to_bytes().ok());

        let reported = reported.filter(|name| !name.is_empty()).map(|name| String::from_utf8_lossy(&name).into_owned());
        let identity = reported.or_else(|| credentials.client());

        self.identity.get_or_init(|| identity);
        Ok(())
    }
}
