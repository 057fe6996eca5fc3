//! Declaring, purging and deleting queues.

use std::borrow::Cow;
use std::time::Duration;

use kubemq_broker::{ARGUMENTS_DOCUMENT, Channel, ChannelId, Condition, Kind, Operation, State};
use kubemq_gateway::Session;
use kubemq_policy::access::Action;
use kubemq_policy::rules::QueueArguments;

use super::{Client, Comparison, check_size};
use crate::documents::{
    Address, CONSUMERS, DECLARATION, Declared, EXCLUSIVE_HOLDER, Holder, LAST_USE, LastUse, QueueDeclaration,
    StoredQueue, Unreadable, has_any,
};
use crate::exception::{Code, Exception};
use crate::names::{RESERVED_PREFIX, reserved_name};
use crate::service::{Claim, Claimed, Removal};

/// The max time for which uses of an expiring queue share one record.
const MAX_USE_SLACK: Duration = Duration::from_secs(1);
/// The min of that time. A queue must outlast its own declaration.
const MIN_USE_SLACK: Duration = Duration::from_millis(100);

/// A queue as it was found.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    pub id: ChannelId,
    pub address: Address,
    /// `None` if no client has declared it.
    pub stored: Option<StoredQueue>,
    pub declared: Declared,
    exclusive_holder: Option<Holder>,
    last_use: Option<LastUse>,
}

impl Queue {
    pub(crate) fn of(channel: &Channel) -> Result<Self, Unreadable> {
        let stored = StoredQueue::of(channel)?;
        let documents = channel.documents();

        Ok(Self {
            id: channel.id(),
            address: Address::of(channel)?,
            declared: stored.as_ref().map(StoredQueue::declared).transpose()?.unwrap_or_default(),
            stored,
            exclusive_holder: documents.get(EXCLUSIVE_HOLDER).map(|holder| Holder::decode(holder)).transpose()?,
            last_use: documents.get(LAST_USE).map(|time| LastUse::decode(time)).transpose()?,
        })
    }

    pub(crate) fn channel(&self) -> &str {
        self.address.name.as_str()
    }

    /// Returns how long after its last recorded use the queue is deleted, if it expires.
    pub(crate) fn lifetime(&self) -> Option<Duration> {
        self.declared.expires.map(|expires| expires + use_slack(expires))
    }

    /// Returns the removal of an expired queue, unless it was used since it was found.
    pub(crate) fn expiry(&self) -> Removal {
        let queue = &self.address;
        let unused = self.last_use.map(|time| queue.require_document(LAST_USE, time.encode()));

        let mut steps = vec![queue.require_id(self.id), queue.require_none(CONSUMERS)];
        steps.extend([unused.unwrap_or_else(|| queue.require_none(LAST_USE)), queue.delete()]);
        Removal { channel: queue.clone(), steps }
    }
}

fn use_slack(expires: Duration) -> Duration {
    (expires / 4).clamp(MIN_USE_SLACK, MAX_USE_SLACK)
}

impl Client {
    /// Creates a queue, unless an equal one exists. It adopts a queue that no client has declared.
    ///
    /// # Errors
    ///
    /// If the declaration is invalid or differs from the stored one, or the caller lacks a right.
    pub async fn declare_queue(&self, name: &[u8], declaration: &QueueDeclaration) -> Result<(), Exception> {
        self.open_queue(name, declaration, false).await.map(drop)
    }

    /// Makes every check of [`Self::declare_queue`], and changes nothing. Returns whether the queue is declared already.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn check_queue(&self, name: &[u8], declaration: &QueueDeclaration) -> Result<bool, Exception> {
        let found = self.find_queue(name).await?;

        Ok(self.plan_declaration(name, declaration, found.as_ref(), false)?.is_none())
    }

    /// Like [`Self::declare_queue`]. Also returns the claim on an exclusive queue that it has created.
    pub(crate) async fn open_queue(
        &self,
        name: &[u8],
        declaration: &QueueDeclaration,
        is_generated: bool,
    ) -> Result<(Queue, Option<Claim>), Exception> {
        let mut claim = None;
        let mut found = if is_generated { None } else { self.find_queue(name).await? };
        if let Some(queue) = found.as_ref().filter(|_| declaration.auto_delete)
            && self.amqp.end_if_orphaned(queue.id).await?
        {
            found = self.find_queue(name).await?;
        }

        loop {
            match (self.plan_declaration(name, declaration, found.as_ref(), is_generated)?, found) {
                (Some(stored), native) => claim = self.store_queue(name, &stored, native.map(|it| it.id)).await?,
                (None, Some(queue)) if self.record_use(&queue).await? => return Ok((queue, claim)),
                (None, _) => {}
            }
            found = self.find_queue(name).await?;
        }
    }

    /// Checks a declaration, and returns what must be stored for it, if anything.
    fn plan_declaration(
        &self,
        name: &[u8],
        declaration: &QueueDeclaration,
        found: Option<&Queue>,
        is_generated: bool,
    ) -> Result<Option<StoredQueue>, Exception> {
        let subject = self.host.describe(Kind::Queue, name);
        let declared = declaration.interpret(&subject)?;
        let is_temporary = declaration.exclusive || declaration.auto_delete || declared.expires.is_some();

        if let Some(queue) = found {
            self.require_any(&self.session_for(queue), Kind::Queue, name)?;
            if let Some(stored) = &queue.stored {
                return self.compare(name, declaration, &stored.declaration).map(|()| None);
            }

            if is_temporary {
                let remedy = "native clients use it, so it cannot be exclusive, auto-delete or expiring";
                return Err(Code::PreconditionFailed.because(format_args!("inequivalent {subject}: {remedy}")));
            }
            let may_write = self.session.caller.access.allows(&self.name, Kind::Queue, queue.channel(), Action::Write);
            if !may_write && declared == Declared::default() {
                return Ok(None);
            }
        }

        if !is_generated && name.starts_with(RESERVED_PREFIX) {
            return Err(reserved_name("queue", name));
        }
        if !(is_generated && is_temporary) {
            self.require(Kind::Queue, name, Action::Write)?;
        }
        if let Some(to) = &declared.dead_letter_exchange {
            if !is_generated {
                self.require(Kind::Queue, name, Action::Read)?;
            }
            self.require_destination(&to.exchange, to.routing_key.as_deref())?;
        }

        let creator = if is_generated { self.name.to_string() } else { String::new() };
        let stored = StoredQueue { declaration: declaration.clone(), host: self.host.clone(), creator };
        self.host.new_channel(name)?;
        check_size(&stored.encode(), &subject)?;
        Ok(Some(stored))
    }

    fn compare(&self, name: &[u8], received: &QueueDeclaration, current: &QueueDeclaration) -> Result<(), Exception> {
        if received.exclusive != current.exclusive {
            return Err(self.locked(name));
        }

        let compare = Comparison { subject: &self.host.describe(Kind::Queue, name) };
        // RabbitMQ stores no exclusive queue as durable.
        compare.property("durable", received.durable || received.exclusive, current.durable || current.exclusive)?;
        compare.property("auto_delete", received.auto_delete, current.auto_delete)?;
        compare.arguments(&received.arguments, &current.arguments, Declared::is_compared)
    }

    /// Creates a queue or adopts the `native` one, unless a concurrent change comes first.
    async fn store_queue(
        &self,
        name: &[u8],
        stored: &StoredQueue,
        native: Option<ChannelId>,
    ) -> Result<Option<Claim>, Exception> {
        // Consumers must be able to adopt the queue that they are to drain.
        if native.is_none() {
            self.require_memory()?;
        }

        let queue = Address { kind: Kind::Queue, name: self.host.new_channel(name)? };
        let mut documents = vec![(DECLARATION.into(), stored.encode())];

        let rules = stored.declared()?.rules;
        if rules != QueueArguments::default() || native.is_none() {
            let json = serde_json::to_vec(&rules).map_err(|error| Code::InternalError.because(error))?;
            documents.push((ARGUMENTS_DOCUMENT.into(), json.into()));
        }

        let mut claim = None;
        if stored.declaration.exclusive {
            let holder = self.holder.ok_or_else(|| self.locked(name))?;
            documents.push((EXCLUSIVE_HOLDER.into(), holder.encode()));
            claim = Some(self.amqp.claim(Claimed::exclusive(queue.clone(), holder)));
        }

        let unchanged = queue.require(native.map_or(Condition::Missing, Condition::Is));
        let steps = vec![unchanged, queue.create(), queue.require_none(DECLARATION), queue.put(documents)];
        let mut operations = vec![Operation::Chain { steps }];
        operations.extend(stored.prepare_forward_queue(&queue)?);

        // Otherwise another channel of this connection may have declared it, and then has the claim.
        let is_created = self.amqp.commit(&operations).await?.first() == Some(&true);
        if let Some(claim) = claim.take_if(|_| !is_created) {
            claim.forget();
        }
        Ok(claim)
    }

    /// Keeps an expiring queue for longer. Returns false if it is gone.
    pub(crate) async fn record_use(&self, queue: &Queue) -> Result<bool, Exception> {
        let Some(expires) = queue.declared.expires else { return Ok(true) };
        let now = self.amqp.gateway().time().now().0;

        if queue
            .last_use
            .is_some_and(|LastUse(time)| Duration::from_nanos(now.saturating_sub(time)) < use_slack(expires))
        {
            return Ok(true);
        }

        let put = queue.address.put(vec![(LAST_USE.into(), LastUse(now).encode())]);
        self.amqp.commit_chain(vec![queue.address.require_id(queue.id), put]).await
    }

    /// Returns the numbers of a queue's ready messages and of its consumers.
    pub(crate) async fn count(&self, queue: &Queue) -> Result<(u64, usize), Exception> {
        let ready = self.session.channel_admin().ready_count(queue.id).await?;
        let consumers = |queue: &Channel| queue.documents().list(CONSUMERS).count();

        Ok((ready, self.amqp.read(|state| state.channel_by_id(queue.id).map_or(0, consumers))))
    }

    /// Finds a queue on which the caller has some right, as a passive declaration does.
    pub(crate) async fn inspect_queue(&self, name: &[u8]) -> Result<Queue, Exception> {
        let queue = self.find_queue(name).await?;
        let session = queue.as_ref().map_or(Cow::Borrowed(&self.session), |queue| self.session_for(queue));
        self.require_any(&session, Kind::Queue, name)?;

        match queue {
            Some(queue) if self.record_use(&queue).await? => Ok(queue),
            _ => Err(self.host.not_found(Kind::Queue, name)),
        }
    }

    /// Finds a queue on which the caller has this right.
    pub(crate) async fn use_queue(&self, name: &[u8], action: Action) -> Result<Queue, Exception> {
        self.permitted_queue(name, action).await?.ok_or_else(|| self.host.not_found(Kind::Queue, name))
    }

    /// Removes a queue's ready messages, and returns their number.
    pub(crate) async fn purge_queue(&self, name: &[u8]) -> Result<u64, Exception> {
        let queue = self.use_queue(name, Action::Write).await?;

        Ok(self.session_for(&queue).receiver().purge(&self.name, queue.channel()).await?)
    }

    /// Deletes a queue if it exists, and returns the number of its ready messages.
    pub(crate) async fn delete_queue(&self, name: &[u8], if_unused: bool, if_empty: bool) -> Result<u64, Exception> {
        let Some(queue) = self.permitted_queue(name, Action::Write).await? else { return Ok(0) };
        let obstacle = |state: &str| {
            Code::PreconditionFailed.because(format_args!("{} {state}", self.host.describe(Kind::Queue, name)))
        };

        // As in RabbitMQ, messages in flight do not count. One that arrives after the count does.
        let next_sequence = self.amqp.read(|state| state.channel_by_id(queue.id).map_or(0, Channel::next_sequence));
        let (ready, _) = self.count(&queue).await?;
        if if_empty && ready > 0 {
            return Err(obstacle("not empty"));
        }

        let channel = queue.address.clone();
        let mut steps = vec![channel.require_id(queue.id)];
        steps.extend(if_unused.then(|| channel.require_none(CONSUMERS)));
        steps.extend(if_empty.then(|| channel.require(Condition::NothingFrom(next_sequence))));
        if queue.exclusive_holder.is_some() {
            steps.push(channel.delete());
        } else {
            steps.extend(self.audited_deletion(&channel));
        }
        self.amqp.remove(vec![Removal { channel, steps }]).await?;

        let is_used = |queue: &Channel| if_unused && has_any(queue, CONSUMERS);
        match self.amqp.read(|state| state.channel_by_id(queue.id).map(is_used)) {
            None => Ok(ready),
            Some(is_used) if is_used || !if_empty => Err(obstacle("in use")),
            Some(_) => Err(obstacle("not empty")),
        }
    }

    /// Returns the session for work on a queue. The creator of a server-named queue has every right on it.
    pub(crate) fn session_for(&self, queue: &Queue) -> Cow<'_, Session> {
        let is_own =
            queue.stored.as_ref().is_some_and(|stored| !stored.creator.is_empty() && stored.creator == *self.name);

        if is_own { Cow::Owned(self.session.with_own_queue(queue.channel())) } else { Cow::Borrowed(&self.session) }
    }

    pub(super) async fn permitted_queue(&self, name: &[u8], action: Action) -> Result<Option<Queue>, Exception> {
        let queue = self.find_queue(name).await?;
        let session = queue.as_ref().map_or(Cow::Borrowed(&self.session), |queue| self.session_for(queue));

        self.require_of(&session, Kind::Queue, name, action)?;
        Ok(queue)
    }

    /// Finds a queue, and fails if it is exclusive to another connection. It deletes one whose connection has ended with
    /// its node.
    async fn find_queue(&self, name: &[u8]) -> Result<Option<Queue>, Exception> {
        let channel = self.host.channel(name);
        let read = |state: &State| Ok(state.channel(Kind::Queue, &channel).map(Queue::of).transpose()?);

        loop {
            let Some(queue) = self.amqp.find(read).await? else { return Ok(None) };
            let Some(holder) = queue.exclusive_holder.filter(|holder| Some(*holder) != self.holder) else {
                return Ok(Some(queue));
            };
            if self.amqp.is_alive(holder.owner).await {
                return Err(self.locked(name));
            }

            self.amqp.remove(vec![Claimed::exclusive(queue.address, holder).removal()]).await?;
        }
    }

    fn locked(&self, name: &[u8]) -> Exception {
        let subject = self.host.describe(Kind::Queue, name);
        let cause = "another connection has declared it, or the exclusive property differs from that declaration";

        Code::ResourceLocked.because(format_args!("cannot obtain exclusive access to locked {subject}: {cause}"))
    }
}
