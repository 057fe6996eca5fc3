//! A permission that lasts: that of a subscription, or of a call that waits. It ends when the caller's credentials
//! expire, or when the policy no longer grants it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use kubemq_broker::Kind;
use kubemq_policy::access::Action;
use kubemq_status::clients::ChannelUse;

use super::{Caller, Error, Session};

/// A permission that was granted.
pub struct Permit {
    /// `None` if the permission can never end.
    revocable: Option<Box<Revocable>>,
    /// Shows the holder of a permission to read as a consumer.
    pub consumer: Option<Arc<ChannelUse>>,
}

struct Revocable {
    session: Session,
    client: String,
    kind: Kind,
    channel: String,
    action: Action,
    /// The version of the policy that granted it last.
    version: u64,
    /// Whether the channel was a partition then. A subscription outlives its channel, so this can change.
    was_partition: bool,
    /// Completes when the policy changes or the credentials expire.
    change: Option<BoxFuture<'static, ()>>,
}

impl Session {
    /// Like [`Session::check`], but returns a permit that tells when the permission ends.
    ///
    /// # Errors
    ///
    /// As [`Session::check`], or if the client has too many connections.
    pub fn permit(&self, client: &str, kind: Kind, channel: &str, action: Action) -> Result<Permit, Error> {
        let version = self.caller.access.version();
        let was_partition = self.is_partition(kind, channel);
        self.check(client, kind, channel, action)?;
        self.check_connection(client)?;

        let Caller { access, credentials_expire_at, login_key, .. } = &self.caller;
        let can_end = access.limits_anyone() || credentials_expire_at.is_some() || login_key.is_some();
        let consumer = match action {
            Action::Read => self.record_receive(client, kind, channel),
            Action::Send | Action::Write => {
                self.record_send(client, kind, channel);
                None
            }
        };
        let revocable = can_end.then(|| {
            let session = self.clone();
            let client = client.to_owned();
            let channel = channel.to_owned();
            Box::new(Revocable { session, client, kind, channel, action, version, was_partition, change: None })
        });
        Ok(Permit { revocable, consumer })
    }

    /// Returns whether the policy decides about a channel by the name of its topic.
    fn is_partition(&self, kind: Kind, channel: &str) -> bool {
        self.name_in_policy(kind, channel).len() < channel.len()
    }
}

impl Permit {
    /// Checks that the permission has not ended. This is cheap enough to do for every message.
    ///
    /// # Errors
    ///
    /// The reason why it has ended.
    #[inline]
    pub fn check(&mut self) -> Result<(), Error> {
        self.revocable.as_mut().map_or(Ok(()), |permit| permit.check())
    }

    /// Completes with the reason when the permission ends.
    pub fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        let Some(permit) = &mut self.revocable else { return Poll::Pending };
        loop {
            if let Err(error) = permit.check() {
                return Poll::Ready(error);
            }
            let change = permit.change.get_or_insert_with(|| next_change(&permit.session, permit.version));
            ready!(change.as_mut().poll(cx));
            permit.change = None;
        }
    }

    /// Awaits `work`, unless the permission ends before it is complete. Cancel safe if `work` is.
    ///
    /// # Errors
    ///
    /// The reason why the permission has ended.
    pub async fn guard<T>(&mut self, mut work: Pin<&mut impl Future<Output = T>>) -> Result<T, Error> {
        poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(self.check().map(|()| result)),
            Poll::Pending => self.poll_ended(cx).map(Err),
        })
        .await
    }
}

impl Revocable {
    fn check(&mut self) -> Result<(), Error> {
        let version = self.session.caller.access.version();
        let is_partition = self.session.is_partition(self.kind, &self.channel);
        if version == self.version && is_partition == self.was_partition {
            return self.session.check_credentials();
        }
        self.session.check(&self.client, self.kind, &self.channel, self.action)?;
        self.version = version;
        self.was_partition = is_partition;
        Ok(())
    }
}

fn next_change(session: &Session, version: u64) -> BoxFuture<'static, ()> {
    let access = session.caller.access.clone();
    let clock = session.runtime().clock.clone();
    let expires_at = session.caller.credentials_expire_at;
    Box::pin(async move {
        match expires_at {
            Some(expires_at) => clock.timeout_at(expires_at, access.changed(version)).await.unwrap_or(()),
            None => access.changed(version).await,
        }
    })
}
