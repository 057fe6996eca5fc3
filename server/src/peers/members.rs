//! Looking after the members of a cluster: any node takes what is asked for, and has the leader do it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_connectors::Engine;
use kubemq_node::node::Endpoint;
use kubemq_raft::{Error, Member, Node, Status};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Mutex, MutexGuard};

use super::forming::{self, Plan};
use super::roster::Roster;
use super::sockets::Sockets;
use super::versions::PAUSES_BINDINGS;
use super::wire::{Newcomer, Welcome};

/// How long a change of members waits for the one before it.
const TURN: Duration = Duration::from_secs(20);

/// What an operator may ask for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// Who the members are, and how they are.
    Status,
    /// Another node leads: the one with this name or address. Without one, the node that is asked hands over, if it leads.
    Transfer {
        /// The next leader.
        to: Option<String>,
    },
    /// The node at an address, which is empty, becomes a member; in the place of another one, if that is named.
    Add {
        /// Where the others reach it.
        address: String,
        /// The member, by its name or address, that it replaces.
        replaces: Option<String>,
    },
    /// A node, by its name or address, is a member no more.
    Remove {
        /// The member.
        member: String,
    },
    /// The leader writes a snapshot.
    Snapshot,
    /// A node says that it is at work, and asks who else is: see [`roster`](super::roster).
    Attend {
        /// Its id.
        node: u64,
    },
    /// The node that is asked, leader or not, pauses a binding or resumes it, and says whether it runs there.
    Pause {
        /// Its name.
        binding: String,
        /// Whether it is to rest.
        is_paused: bool,
    },
}

/// The members of this node's cluster. Clones are the same.
#[derive(Clone)]
pub struct Members {
    node: Node,
    plan: Plan,
    sockets: Arc<Sockets>,
    /// Members come and go one at a time: each change names all voters, and would undo one that it did not know of.
    changing: Arc<Mutex<()>>,
    roster: Arc<Roster>,
    /// The bindings of this node, once they run.
    engine: Arc<OnceLock<Arc<Engine>>>,
}

impl Members {
    /// Returns the members as `node` knows them, which is one of `plan`.
    #[must_use]
    pub fn new(node: Node, plan: Plan, sockets: Arc<Sockets>) -> Self {
        Self { node, plan, sockets, changing: Arc::default(), roster: Arc::default(), engine: Arc::default() }
    }

    /// Returns whether this node has the vote that it is to have, and who had its place before has none: until then the
    /// cluster cannot spare another node.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        let status = self.node.status();
        let is_alone_there = |own| status.voters.values().filter(|member| *member == own).count() == 1;
        self.plan.is_replica || status.voters.get(&status.node).is_some_and(is_alone_there)
    }

    /// Waits until [that](Self::is_admitted) is so.
    pub async fn admitted(&self) {
        let mut status = self.node.watch();
        while !self.is_admitted() && status.changed().await.is_ok() {}
    }

    /// Lets the other members pause and resume the bindings of this node.
    pub fn offer(&self, engine: &Arc<Engine>) {
        self.engine.get_or_init(|| Arc::clone(engine));
    }

    /// Pauses a binding or resumes it at the other members. Returns whether it runs at any of those that answer.
    ///
    /// # Errors
    ///
    /// Why they were not asked.
    pub async fn pause_elsewhere(&self, binding: &str, is_paused: bool) -> Result<bool, &'static str> {
        let status = self.node.status();
        if self.version(&status) < PAUSES_BINDINGS {
            return Err("other nodes are asked once all are known to be upgraded: until then ask the one that runs it");
        }
        let change = Change::Pause { binding: binding.to_owned(), is_paused };
        let answers = join_all(self.others(&status).map(|address| self.sockets.ask_for(address, change.clone()))).await;
        Ok(answers.contains(&Ok(Value::Bool(true))))
    }

    /// Returns the newest version of the protocol that all members speak.
    fn version(&self, status: &Status) -> u32 {
        self.sockets.versions().common(self.others(status))
    }

    /// Returns the addresses of all members but this one.
    fn others<'a>(&self, status: &'a Status) -> impl Iterator<Item = &'a str> {
        self.all(status).filter(|(id, _)| **id != status.node).map(|(_, member)| member.address.as_str())
    }

    /// Says that this member is at work, and returns all that are; nothing as long as the leader does not know.
    ///
    /// # Errors
    ///
    /// Why the leader did not answer.
    pub async fn at_work(&self) -> Result<Option<BTreeSet<u64>>, String> {
        let answer = self.ask(Change::Attend { node: self.node.status().node }).await?;
        let all: Option<BTreeSet<u64>> = serde_json::from_value(answer).map_err(|error| error.to_string())?;
        if let Some(all) = &all {
            self.roster.hear(all.clone());
        }
        Ok(all)
    }

    /// Says what this node is to whoever greets it.
    pub(super) fn welcome(&self, node: &Endpoint) -> Welcome {
        Welcome { version: self.sockets.versions().own(), is_replica: self.plan.is_replica, ..forming::welcome(node) }
    }

    /// Takes in who asks for it, in the place of the member that had its address.
    pub(super) async fn admit(&self, newcomer: Newcomer) -> Result<(), Error> {
        // Where another change is under way, this one asks again.
        let Ok(_turn) = self.changing.try_lock() else { return Ok(()) };
        forming::admit(&self.node, newcomer, None).await
    }

    /// Has the leader do something, and returns what there is to see.
    ///
    /// # Errors
    ///
    /// Why it was not done.
    pub async fn ask(&self, change: Change) -> Result<Value, String> {
        let (status, change) = (self.node.status(), self.addressed(change));
        if status.leads() {
            return self.carry_out(change).await;
        }
        if change == (Change::Transfer { to: None }) {
            return Ok(json!({}));
        }
        let leader = status.leader.and_then(|leader| status.voters.get(&leader));
        let seen = match leader {
            Some(leader) => self.sockets.ask_for(&leader.address, change.clone()).await,
            None => {
                Err("there is no leader now: more than half of the nodes have to be up and reach each other".to_owned())
            }
        };
        match seen {
            // What this node knows is better than nothing.
            Err(why) if change == Change::Status => {
                let mut value = self.shown(&status).await;
                value["problem"] = why.into();
                Ok(value)
            }
            seen => seen,
        }
    }

    /// Does it here.
    pub(super) async fn carry_out(&self, change: Change) -> Result<Value, String> {
        let status = self.node.status();
        let done = match change {
            Change::Pause { binding, is_paused } => {
                return Ok(json!(self.engine.get().is_some_and(|engine| engine.pause(&binding, is_paused))));
            }
            _ if !status.leads() => return Err("leadership has just moved, try again".to_owned()),
            Change::Status => return Ok(self.shown(&status).await),
            Change::Attend { node } => {
                if !status.quorum_contact || !status.voters.contains_key(&node) {
                    return Err("this node leads no majority that has the other one in it".to_owned());
                }
                return Ok(json!(self.roster.ask(node, status.term, self.sockets.clock().now())));
            }
            Change::Snapshot => self.node.snapshot().await,
            Change::Add { address, replaces } => {
                let replaces = replaces.map(|name| self.find(&status, &name)).transpose()?;
                let there = self.sockets.greet(&address).await.map_err(|error| error.to_string())?;
                if there.is_member && !self.all(&status).any(|(id, _)| *id == there.node) {
                    return Err(format!("the node at {address} is a member of another cluster"));
                }
                let newcomer = Newcomer { node: there.node, address, is_replica: there.is_replica };
                let _turn = self.turn().await?;
                forming::admit(&self.node, newcomer, replaces).await
            }
            Change::Transfer { to } => {
                let to = to.map(|name| self.find(&status, &name)).transpose()?;
                if to.is_some_and(|to| !status.voters.contains_key(&to)) {
                    return Err("it has no vote, and so it cannot lead".to_owned());
                }
                if to == Some(status.node) { Ok(()) } else { self.node.hand_over(to).await }
            }
            Change::Remove { member } => {
                let _turn = self.turn().await?;
                // The change before it may have left other members.
                let status = self.node.status();
                let id = self.find(&status, &member)?;
                if status.learners.contains_key(&id) {
                    self.node.remove_learners(BTreeSet::from([id])).await
                } else {
                    self.node.change_voters(self.voters_without(&status, id).await?, false).await
                }
            }
        };
        done.map(|()| json!({})).map_err(|error| kubemq_runtime::chain(&error).to_string())
    }

    /// Waits until no other change of members is under way.
    async fn turn(&self) -> Result<MutexGuard<'_, ()>, &'static str> {
        let turn = self.sockets.clock().timeout(TURN, self.changing.lock()).await;
        turn.map_err(|_| "another change of members is still under way: see `kubemq cluster status`, and try again")
    }

    /// Returns the voters that stay when `leaving` goes, or why they would not do.
    async fn voters_without(&self, status: &Status, leaving: u64) -> Result<BTreeSet<u64>, &'static str> {
        let voters: BTreeSet<u64> = status.voters.keys().copied().filter(|id| *id != leaving).collect();
        if voters.is_empty() {
            return Err("it is the last one");
        }
        let behind = |id: &u64| *id != status.node && status.matched.get(id).copied().flatten().is_none();
        // How far a node once was does not say that it is still there.
        let ails = self.ails(status).await;
        let is_well = |id: &u64| *id == status.node || ails.get(id).is_some_and(|(ails, _)| ails.is_empty());
        if voters.iter().filter(|id| is_well(id) && !behind(id)).count() <= voters.len() / 2 {
            return Err("of those that are left too few are up and have the log: nothing could be stored any more");
        }
        Ok(voters)
    }

    /// Returns `change` with the addresses of members whose names this node knows: the leader may know them by others.
    fn addressed(&self, change: Change) -> Change {
        let address = |name: String| self.plan.nodes.get(&name).cloned().unwrap_or(name);
        match change {
            Change::Transfer { to } => Change::Transfer { to: to.map(address) },
            Change::Add { address: at, replaces } => Change::Add { address: at, replaces: replaces.map(address) },
            Change::Remove { member } => Change::Remove { member: address(member) },
            other @ (Change::Status | Change::Snapshot | Change::Attend { .. } | Change::Pause { .. }) => other,
        }
    }

    fn find(&self, status: &Status, name: &str) -> Result<u64, String> {
        let address = self.plan.nodes.get(name).map_or(name, String::as_str);
        let found = self.all(status).find(|(_, member)| member.address == address);
        found.map(|(id, _)| *id).ok_or_else(|| format!("no member is called {name}; `kubemq cluster status` shows all"))
    }

    fn all<'a>(&self, status: &'a Status) -> impl Iterator<Item = (&'a u64, &'a Member)> {
        status.voters.iter().chain(&status.learners)
    }

    /// Returns how each member is: what ails it, why it cannot be asked, or nothing; and whether it wants no vote.
    async fn ails(&self, status: &Status) -> BTreeMap<u64, (String, bool)> {
        let asked = self.all(status).map(|(id, member)| async move {
            let answer = self.sockets.greet(&member.address).await;
            let is_replica = answer.as_ref().is_ok_and(|answer| answer.is_replica);
            let ails = match answer {
                Ok(answer) if answer.node != 0 && answer.node != *id => "another node is in its place".to_owned(),
                Ok(answer) => answer.ails,
                Err(error) => error.to_string(),
            };
            (*id, (ails, is_replica))
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Returns what is known of the cluster here.
    async fn shown(&self, status: &Status) -> Value {
        let ails = self.ails(status).await;
        let names: BTreeMap<&str, &str> =
            self.plan.nodes.iter().map(|(name, address)| (address.as_str(), name.as_str())).collect();
        let last = status.last.unwrap_or(0);
        let members = self.all(status).map(|(id, member)| {
            let address = member.address.as_str();
            let (ails, is_replica) =
                ails.get(id).map_or(("", false), |(ails, is_replica)| (ails.as_str(), *is_replica));
            let role = match (status.leader == Some(*id), status.voters.contains_key(id)) {
                (true, _) => "leader",
                (false, true) => "follower",
                (false, false) if is_replica => "replica",
                (false, false) => "learner",
            };
            // Only the leader knows how far the others are.
            let matched = if *id == status.node { Some(last) } else { status.matched.get(id).copied().flatten() };
            json!({
                "name": names.get(address).copied().unwrap_or(address),
                "address": address,
                "node": id.to_string(),
                "role": role,
                "ails": Some(ails).filter(|ails| !ails.is_empty()),
                "behind": matched.filter(|_| status.leads()).map(|matched| last.saturating_sub(matched)),
            })
        });
        json!({
            "term": status.term,
            "protocol": self.version(status),
            "last": last,
            "committed": status.committed.map_or(0, |id| id.index),
            "quorum": !status.leads() || status.quorum_contact,
            "members": members.collect::<Vec<_>>(),
        })
    }
}
