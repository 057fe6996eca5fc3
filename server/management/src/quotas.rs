//! Quotas as [definitions](crate::definitions). They come only from the API.

use kubemq_broker::limits::{MAX_QUOTA_NAME_BYTES, MAX_QUOTAS};
use kubemq_broker::{
    ChannelLimits, Kind as ChannelKind, Operation, OperationError, QUOTA_PREFIX, QuotaName, QuotaUsage, SetQuota,
};
use kubemq_formats::document::decode;
use kubemq_gateway::Gateway;
use kubemq_policy::access::Access;
use kubemq_policy::quotas::QuotaSpec;
use kubemq_policy::rules::Spec;
use kubemq_status::report::ThrottledClient;
use serde_json::Value;

use crate::definitions::{Definitions, Kind};
use crate::error::ManagementError;

/// A document is a quota's settings, as they were written.
pub const QUOTAS: Kind = Kind {
    noun: "quota",
    prefix: QUOTA_PREFIX,
    pauses: None,
    progress: None,
    feature: None,
    max_stored: MAX_QUOTAS,
    advice_at_limit: "give one quota several patterns or clients",
    read_summary: |_| None,
    audit: |event, spec| event.with("spec", spec),
};

/// A quota and its usage.
#[derive(Clone, Debug)]
pub struct QuotaView {
    /// Its name.
    pub name: QuotaName,
    /// The revision of its document, or 0 if it is not stored.
    pub revision: u64,
    /// Its settings as they were written.
    pub written: Spec,
    /// What they mean.
    pub spec: QuotaSpec,
    /// What its channels hold.
    pub usage: QuotaUsage,
}

impl QuotaView {
    /// Returns whether the quota names a client, or the client could see all its patterns as the names of channels.
    #[must_use]
    pub fn is_visible_to(&self, client: &str, access: &Access) -> bool {
        let patterns = &self.spec.channels.patterns;
        let may_see = |name: &str| {
            access.may_see(client, ChannelKind::Queue, name) || access.may_see(client, ChannelKind::EventsStore, name)
        };

        !access.is_limited()
            || (!patterns.is_empty() && patterns.iter().all(|pattern| may_see(pattern.as_str())))
            || self.spec.names_client(client, &access.groups())
    }
}

/// Returns whether `viewer` may know that a quota throttles a client. One with limited rights learns that only of itself.
#[must_use]
pub fn may_see_throttling(throttled: &ThrottledClient, viewer: &str, access: &Access) -> bool {
    !access.is_limited() || throttled.client == viewer
}

pub(crate) fn definitions(gateway: &Gateway) -> Definitions {
    Definitions::new(&QUOTAS, gateway, || Value::Null).written_by(set_operation)
}

/// Checks the name of a quota.
pub fn check_name(name: &str) -> Result<QuotaName, ManagementError> {
    QuotaName::new(name).ok_or_else(|| {
        let allowed = "ASCII letters, digits, `-`, `_` or `.`, and start with a letter or digit";
        ManagementError::invalid("name", format!("must have 1 to {MAX_QUOTA_NAME_BYTES} {allowed}"))
    })
}

/// Returns all quotas that this node knows, by name.
pub async fn all(gateway: &Gateway) -> Vec<QuotaView> {
    select(gateway, |_| true).await
}

/// Like [`all`], but reads only the quota with this name.
pub async fn named(gateway: &Gateway, name: &str) -> Option<QuotaView> {
    select(gateway, |other| other.as_str() == name).await.pop()
}

async fn select(gateway: &Gateway, is_wanted: impl Fn(&QuotaName) -> bool) -> Vec<QuotaView> {
    let (documents, usages) = gateway.state().read_local(|state| {
        let usages: Vec<(QuotaName, QuotaUsage)> =
            state.quotas().iter().map(|quota| (quota.name, quota.usage)).collect();
        (state.documents().clone(), usages)
    });

    let view = |(name, usage): (QuotaName, QuotaUsage)| {
        let key = QUOTAS.key(name.as_str());
        let written: Spec = decode(&documents, &key).ok()??;
        let spec = QuotaSpec::parse(&written).ok()?;
        Some(QuotaView { name, revision: documents.revision(&key), written, spec, usage })
    };

    let mut views = Vec::new();
    for quota in usages {
        if is_wanted(&quota.0) {
            views.extend(view(quota));
            // A quota may name a thousand clients.
            tokio::task::yield_now().await;
        }
    }
    views
}

fn set_operation(key: &str, revision: Option<u64>, document: Option<&Value>) -> Result<Operation, OperationError> {
    let name = key.strip_prefix(QUOTA_PREFIX).and_then(QuotaName::new).ok_or(OperationError::Name)?;
    let limits = match document {
        Some(Value::Object(written)) => QuotaSpec::parse(written).map_err(|_| OperationError::Malformed)?.channels,
        Some(_) => return Err(OperationError::Malformed),
        None => ChannelLimits::default(),
    };

    let document = document.map(Value::to_string).unwrap_or_default().into();
    Ok(Operation::SetQuota(Box::new(SetQuota { name, revision, document, limits })))
}
