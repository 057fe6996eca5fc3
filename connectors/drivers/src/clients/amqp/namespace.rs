//! The settings that Service Bus and Event Hubs share: the namespace, the entity and the credentials.

use std::sync::Arc;

use fe2o3_amqp::sasl_profile::SaslProfile;
use kubemq_connectors::{Failure, Field, Values};
use reqwest::Url;

use super::Endpoint;
use crate::cloud::azure::claims::{Claims, Secret};
use crate::cloud::context;
use crate::messaging::tls;

const CONNECTION_STRING: Field = Field::text(
    "connection_string",
    "the connection string from the Azure portal, instead of `end_point` and the access key with its name",
)
.secret();
const END_POINT: Field =
    Field::text("end_point", "the namespace, as sb://NAME.servicebus.windows.net; amqp://HOST:PORT has no TLS");
const KEY_NAME: Field = Field::text("shared_access_key_name", "the name of the shared access policy");
const KEY: Field =
    Field::text("shared_access_key", "its key; if unset, the identity of the pod or machine is used").secret();
pub(crate) const TOKEN_LIFETIME: Field =
    Field::seconds("token_lifetime_seconds", 4, 86_400, "how long a token that is signed with the key lasts")
        .default("3600");
pub(crate) const SASL_PLAIN: Field =
    Field::flag("sasl_plain", "whether to log in with the key itself, for a server that takes no tokens");

/// The settings that name the namespace and its access key.
pub(crate) const ACCESS: &[Field] = &[CONNECTION_STRING, END_POINT, KEY_NAME, KEY];

/// How the host names of namespaces end.
const DOMAINS: &[&str] = &[".servicebus.windows.net", ".servicebus.chinacloudapi.cn", ".servicebus.usgovcloudapi.net"];

/// One of the two services.
pub(crate) struct Service {
    /// The prefix of the tags that its source writes.
    pub(crate) tag_prefix: &'static str,
    /// The setting that names the entity.
    pub(crate) entity: Field,
    /// The host for which Entra ID issues its tokens.
    resource: &'static str,
}

pub(crate) const SERVICE_BUS: Service = Service {
    tag_prefix: "servicebus",
    entity: Field::text("queue_name", "the queue or topic, unless the connection string names it")
        .aliases(&["queue", "topic"]),
    resource: "servicebus.azure.net",
};

pub(crate) const EVENT_HUBS: Service = Service {
    tag_prefix: "eventhubs",
    entity: Field::text("entity_path", "the event hub, unless the connection string names it"),
    resource: "eventhubs.azure.net",
};

impl Service {
    /// Returns the namespace and the entity's name. `suffix` is the path from there to what the token must cover.
    pub(crate) fn read(&self, values: &Values, suffix: &str) -> Result<(Endpoint, String), Failure> {
        let part = |name: &str| {
            let mut pairs = values.text("connection_string").split(';').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
        };
        let either = |field: &str, name: &str| match (values.optional(field), part(name)) {
            (Some(one), Some(other)) if one != other => {
                Err(Failure::permanent(format_args!("`{field}` differs from `{name}` in `connection_string`")))
            }
            (one, other) => Ok(one.or(other)),
        };
        let missing = |field: &str| Failure::permanent(format_args!("set `{field}`, or a `connection_string` with it"));
        let address = either("end_point", "Endpoint")?.ok_or_else(|| missing("end_point"))?;
        let entity = either(self.entity.name, "EntityPath")?.ok_or_else(|| missing(self.entity.name))?;
        let invalid = || Failure::permanent("the endpoint is not of the form sb://NAME.servicebus.windows.net");
        let url = Url::parse(&if address.contains("://") { address.to_owned() } else { format!("sb://{address}") });
        let url = url.ok().filter(|url| matches!(url.scheme(), "sb" | "amqp" | "amqps")).ok_or_else(invalid)?;
        let is_emulator = part("UseDevelopmentEmulator").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let tls_values = Values::check(&[tls::FIELDS], [("ca_cert", values.text("ca_cert"))])?;
        let tls = if is_emulator || url.scheme() == "amqp" {
            tls::reject_certificates(&tls_values, "use an sb:// endpoint without `UseDevelopmentEmulator`")?;
            None
        } else {
            Some(Arc::new(tls::config(&tls_values)?))
        };
        let mut endpoint = Endpoint::at(&url, tls, SaslProfile::Anonymous).ok_or_else(invalid)?;
        let is_azure = endpoint.tls.is_some() && DOMAINS.iter().any(|domain| endpoint.host.ends_with(domain));
        let name = either("shared_access_key_name", "SharedAccessKeyName")?.map(str::to_owned);
        let key = either("shared_access_key", "SharedAccessKey")?.map(str::to_owned);
        let secret = match (name, key, part("SharedAccessSignature")) {
            (Some(username), Some(password), None) if values.flag("sasl_plain") => {
                endpoint.login = SaslProfile::Plain { username, password };
                return Ok((endpoint, entity.to_owned()));
            }
            (Some(name), Some(key), None) => {
                Secret::Key { name, key, lifetime_seconds: values.number("token_lifetime_seconds") }
            }
            (None, None, Some(signature)) => Secret::Signature(signature.to_owned()),
            // Unlike a signature, such a token is valid for every namespace that the identity may use.
            (None, None, None) if is_azure => Secret::entra(context::system()?, self.resource),
            (None, None, None) => {
                return Err(Failure::permanent("an endpoint outside Azure needs `shared_access_key`"));
            }
            _ => {
                return Err(Failure::permanent(
                    "set both `shared_access_key_name` and `shared_access_key`, or a shared access signature alone",
                ));
            }
        };
        endpoint.claims =
            Some(Arc::new(Claims { audience: format!("sb://{}/{entity}{suffix}", endpoint.host), secret }));
        Ok((endpoint, entity.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<(Endpoint, String), String> {
        let values = Values::check(&[crate::sources::servicebus::KIND.about.fields], settings.iter().copied()).unwrap();
        SERVICE_BUS.read(&values, "").map_err(|failure| failure.to_string())
    }

    #[tokio::test]
    async fn connection_strings_are_parsed() {
        let text = "Endpoint=sb://localhost/;SharedAccessSignature=SharedAccessSignature sr=a&sig=b=&se=7;\
                    entitypath=orders;UseDevelopmentEmulator=true;";
        let (endpoint, entity) = read(&[("connection_string", text)]).unwrap();
        assert_eq!((endpoint.port, endpoint.tls.is_some(), entity.as_str()), (5672, false, "orders"));
        let token = endpoint.claims.unwrap().token().await.unwrap();
        assert_eq!((token.text.as_str(), token.expires_at), ("SharedAccessSignature sr=a&sig=b=&se=7", 7));
        let conflict = read(&[("connection_string", text), ("queue_name", "other")]).err().unwrap();
        assert_eq!(conflict, "`queue_name` differs from `EntityPath` in `connection_string`");
    }

    #[test]
    fn the_token_of_the_machine_goes_only_to_azure() {
        let error = read(&[("end_point", "amqp://127.0.0.1:1"), ("queue_name", "orders")]).err().unwrap();
        assert_eq!(error, "an endpoint outside Azure needs `shared_access_key`");
    }
}
