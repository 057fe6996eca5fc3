//! What this crate adds to openraft's elections: promises, leases and the rules for who may vote. The state is here;
//! `core` and `client` apply it to the requests that arrive and leave.
//!
//! openraft runs the heartbeats, pre-votes, votes, leader transfers and read barriers. Its timeouts are fixed, and it
//! handles nothing while it saves a vote: with its own timers alone, the slow scenarios of the simulation find no
//! stable leader. So this crate adds the following. Each scenario is in `tests/sim/src/nodes_scenario`, and fails
//! without its addition.
//!
//! | Addition | Reason | Scenario |
//! |---|---|---|
//! | The election timer (`core/campaign.rs`) calls `Trigger::elect`, with a pre-vote | It pauses while a vote is saved, and does not wait after the leader's exit | `a_candidate_waits_for_a_voter_with_a_slow_disk` |
//! | A node that is voting denies pre-votes (`election_state`) | On slow disks, the next election would replace one that is about to succeed | `slow_disks_need_one_election_and_no_longer_lease` |
//! | A heartbeat names its lease (`client/round_trips.rs`). openraft is configured with the longest one | One fixed lease is either too short for a distant network or too long for a local failover | `the_lease_grows_with_the_round_trip` |
//! | A follower ends openraft's lease when its own promise ends (`core/voting.rs`) | Every failover would take the longest lease | `no_timeout_delays_the_successor_of_a_dead_leader` |
//! | The leader counts the lease for deliveries itself (`contact.rs`) | openraft's clock stops during a suspend, and its lease outlasts a reset connection | `suspended_leader_delivers_nothing`, `a_leader_behind_a_rejecting_firewall_delivers_no_settled_message` |
//! | An unanswered heartbeat is repeated (`client/heartbeats.rs`) | openraft has only one in flight | `lost_heartbeats_do_not_interrupt_the_lease` |
//! | A winner sends heartbeats while it saves its vote (`client/heartbeats.rs`) | The others would elect another leader | `a_winner_with_a_slow_disk_is_not_replaced_while_it_saves_its_vote` |
//! | A follower answers a heartbeat before openraft handles it (`core/heartbeats.rs`) | A flush would count as a round trip | `slow_disks_need_one_election_and_no_longer_lease` |
//! | A leader without a quorum sends only probes (`client/quorum_loss.rs`) | Its heartbeats would keep a follower from voting. openraft's `quorum_loss_probe_interval` would delay a returning quorum by seconds | `three_of_five_replace_a_leader_that_reaches_only_one_of_them`, `a_leader_resumes_as_soon_as_its_quorum_is_back` |
//! | A leader whose transfer has failed raises its term (`core/campaign.rs`) | openraft ends such a transfer only with its own election timer | `a_leader_with_the_longest_log_is_elected_again_after_a_failed_transfer` |
//! | Terms are skipped after a cold start (`term_skip.rs`) | A restored directory has forgotten the terms in which it led | `nodes_on_old_copies_do_not_lead_a_term_again` |
//! | Probes are sent without their entries (`client/append.rs`) | Large messages would cross a slow link twice | `a_follower_that_returns_to_a_new_leader_gets_only_what_it_lacks` |
//!
//! A follower also campaigns without a timeout once the lease of a leader that is cut off has ended (`core/cut_off.rs`).
//! The reason is TCP's backoff, which only the system tests in `cluster::network` have.
//!
//! # Upgrading openraft
//!
//! Check at each upgrade of openraft that these still hold. The first two are requests that no peer sent.
//!
//! - `handle_transfer_leader` only resets the lease on a node that is not the target.
//! - `vote` raises the term, here for a candidate that does not exist.
//! - openraft retries when `limited_get_log_entries` returns nothing, as ours does on corruption. Its contract forbids an
//!   empty result, and 0.10.2 tolerates it.
//! - openraft collects `entries_stream` whole, so `MAX_APPLY_READ_BYTES` bounds memory only at startup.
//! - `Trigger::elect` does nothing on a leader, and `vote` accepts a higher term during a transfer.

pub(crate) mod candidacy;
pub(crate) mod contact;
pub(crate) mod election_state;
pub(crate) mod term_skip;
