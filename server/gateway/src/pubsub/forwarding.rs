//! Forwards messages to the subscribers of other nodes, and divides those of a group among the nodes of its members.
//!
//! The sender's node draws a member for each message, which decides how many messages of a batch each node gets. A node
//! gets them as one consecutive part, and draws among its own members again. So a message crosses a link only once,
//! however many subscribers and groups it has there, unless a filter applies to it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_proto::frame::Frame;
use kubemq_replica::links::outgoing::{Offer, Turn};
use kubemq_replica::links::wire::{PubSubBatch, ServerMessage};
use kubemq_runtime::Random;

use super::filters::{Filters, Selection, selected};
use super::inbox::Inbox;
use super::remote_subscriptions::{RemoteInterest, RemoteNode};

/// Returns a random one of `members`. One that is behind is returned only if all are.
pub(super) fn draw<'a, T>(members: &'a [T], random: &Random, is_behind: impl Fn(&T) -> bool) -> Option<&'a T> {
    let index_below = |count: usize| usize::try_from(random.below(count.max(1) as u64)).unwrap_or(0);
    let first = members.get(index_below(members.len()))?;
    if !is_behind(first) {
        return Some(first);
    }

    let others: Vec<&T> = members.iter().filter(|member| !is_behind(member)).collect();
    others.get(index_below(others.len())).copied().or(Some(first))
}

/// The route to subscribers at other nodes.
pub(super) struct RemoteRoute {
    pattern: u32,
    subject: Box<str>,
    /// Nodes that have subscribers without a group.
    for_each: BTreeMap<u64, Arc<RemoteNode>>,
    /// The groups that have members at other nodes.
    groups: BTreeMap<Box<str>, Group>,
}

/// All members of a group, including the local ones.
#[derive(Default)]
struct Group {
    members: Vec<Member>,
    is_on_several_nodes: bool,
}

enum Member {
    Local(Arc<Inbox>),
    Remote(Arc<RemoteInterest>),
}

/// The messages of a batch that go to the members of a group at one node, which is `None` for this one.
struct Share<'a> {
    node: Option<&'a RemoteNode>,
    messages: usize,
}

/// What the subscribers of one other node get of a batch.
struct Destination<'a> {
    node: &'a RemoteNode,
    for_each: bool,
    groups: Vec<GroupPart<'a>>,
}

struct GroupPart<'a> {
    name: &'a str,
    range: Range<usize>,
    /// What the group's filter selects of the whole batch.
    selection: Selection,
}

/// The subscribers at another node that get the same messages.
#[derive(Default)]
struct Recipients {
    for_each: bool,
    groups: Vec<String>,
}

/// The part of a batch that is left for the local members of each group that also has remote ones.
pub(super) type LocalParts<'a> = BTreeMap<&'a str, Range<usize>>;

/// What became of the messages for other nodes.
#[derive(Default)]
pub(super) struct Forwarded {
    /// How many batches the links accepted.
    pub(super) batches: usize,
    /// The turns of those that wait for a full link.
    pub(super) turns: Vec<Turn<ServerMessage>>,
    /// How many messages the links rejected.
    pub(super) dropped: u64,
}

impl Member {
    fn node(&self) -> Option<&RemoteNode> {
        match self {
            Self::Local(_) => None,
            Self::Remote(interest) => Some(&interest.node),
        }
    }

    fn is_at(&self, node: Option<&RemoteNode>) -> bool {
        self.node().map(|own| own.id) == node.map(|node| node.id)
    }

    fn is_behind(&self) -> bool {
        match self {
            Self::Local(inbox) => inbox.is_behind(),
            Self::Remote(interest) => interest.is_behind(),
        }
    }
}

impl Group {
    fn add(&mut self, member: Member) {
        self.is_on_several_nodes |= self.members.first().is_some_and(|first| !member.is_at(first.node()));
        self.members.push(member);
    }

    /// Divides a number of messages among the nodes. The order of the shares is random too.
    fn shares(&self, messages: usize, random: &Random) -> Vec<Share<'_>> {
        if !self.is_on_several_nodes {
            return self.members.iter().take(1).map(|member| Share { node: member.node(), messages }).collect();
        }

        let mut shares: Vec<Share<'_>> = Vec::new();
        for member in (0..messages).filter_map(|_| draw(&self.members, random, Member::is_behind)) {
            match shares.iter_mut().find(|share| member.is_at(share.node)) {
                Some(share) => share.messages += 1,
                None => shares.push(Share { node: member.node(), messages: 1 }),
            }
        }
        shares
    }
}

impl<'a> Destination<'a> {
    fn new(node: &'a RemoteNode, for_each: bool) -> Self {
        Self { node, for_each, groups: Vec::new() }
    }

    /// Splits a batch wherever the part of a group starts or ends.
    fn segments(&self, messages: usize) -> Vec<Range<usize>> {
        let mut bounds = vec![0, messages];
        bounds.extend(self.groups.iter().flat_map(|part| [part.range.start, part.range.end]));
        bounds.sort_unstable();
        bounds.dedup();

        bounds.windows(2).map(|pair| pair[0]..pair[1]).collect()
    }

    /// Returns the recipients of a segment, by what they get of it.
    fn recipients(&self, segment: &Range<usize>) -> BTreeMap<Option<&[bool]>, Recipients> {
        let mut all = BTreeMap::<Option<&[bool]>, Recipients>::new();
        if self.for_each {
            all.entry(None).or_default().for_each = true;
        }

        for part in self.groups.iter().filter(|part| part.range.contains(&segment.start)) {
            let selection = part.selection.as_ref().map(|selection| &selection[segment.clone()]);
            if selection.is_none_or(|selection| selection.contains(&true)) {
                all.entry(selection).or_default().groups.push(part.name.to_owned());
            }
        }
        all
    }
}

impl RemoteRoute {
    pub(super) fn new(pattern: u32, subject: &str) -> Self {
        Self { pattern, subject: subject.into(), for_each: BTreeMap::new(), groups: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, interest: &Arc<RemoteInterest>) {
        if interest.group.is_empty() {
            self.for_each.insert(interest.node.id, Arc::clone(&interest.node));
        } else {
            self.groups.entry(interest.group.clone()).or_default().add(Member::Remote(Arc::clone(interest)));
        }
    }

    /// Adds a local member to its group, if that has remote ones.
    pub(super) fn add_local(&mut self, inbox: &Arc<Inbox>) {
        if let Some(group) = self.groups.get_mut(inbox.group()) {
            group.add(Member::Local(Arc::clone(inbox)));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.for_each.is_empty() && self.groups.is_empty()
    }

    /// Forwards what the other nodes get of `frames`, and adds the outcome to `forwarded`.
    pub(super) fn deliver(
        &self,
        frames: &[Frame],
        filters: Option<&Filters>,
        random: &Random,
        forwarded: &mut Forwarded,
    ) -> LocalParts<'_> {
        let mut destinations: BTreeMap<u64, Destination<'_>> =
            self.for_each.iter().map(|(id, node)| (*id, Destination::new(node, true))).collect();
        let mut local = LocalParts::new();

        for (name, group) in &self.groups {
            let selection = filters.and_then(|filters| filters.select(name));
            let local_part = local.entry(name).or_default();
            let mut start = 0;
            for Share { node, messages } in group.shares(frames.len(), random) {
                let range = start..start + messages;
                start = range.end;

                let Some(node) = node else {
                    *local_part = range;
                    continue;
                };
                let destination = destinations.entry(node.id).or_insert_with(|| Destination::new(node, false));
                destination.groups.push(GroupPart { name, range, selection: selection.clone() });
            }
        }

        destinations.values().for_each(|destination| self.forward(destination, frames, forwarded));
        local
    }

    fn forward(&self, destination: &Destination<'_>, frames: &[Frame], forwarded: &mut Forwarded) {
        for segment in destination.segments(frames.len()) {
            for (selection, Recipients { for_each, groups }) in destination.recipients(&segment) {
                let frames = selected(&frames[segment.clone()], selection);
                let payloads: Vec<Bytes> = frames.cloned().flat_map(Frame::into_parts).collect();
                let count = u32::try_from(payloads.len() / 2).unwrap_or(u32::MAX);
                let subject = self.subject.to_string();
                let batch = PubSubBatch { pattern: self.pattern, subject, for_each, groups, count };

                match destination.node.offer(batch, payloads) {
                    Offer::Queued => forwarded.batches += 1,
                    Offer::Waiting(turn) => {
                        forwarded.batches += 1;
                        forwarded.turns.push(turn);
                    }
                    Offer::Rejected => forwarded.dropped += u64::from(count),
                }
            }
        }
    }
}
