//! The local view of another node: its liveness, table and links.
//!
//! ```text
//!                     sent goodbye
//!            ┌──────────────────────────► left
//!            │                             │ a later heartbeat
//!         active ◄─────────────────────────┘
//!            │  ▲
//!            │  │ any of these conditions ends
//!            ▼  │
//!       unreachable ──── no healthy link from this node for `MAX_UNLINKED` seconds, and no active node reports a
//!                        link to it, and memberlist has lost it or it has been silent for `MAX_SILENT` seconds
//! ```
//! A healthy link is stronger evidence than memberlist's packets: the peer has identified its process and responds
//! every second. A network that drops packets but allows connections therefore loses no routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use piko_wire::RouteId;

use crate::message::{Change, Identity, Link, Listing};
use crate::node::{RemoteNode, Status};
use crate::remote::Replica;
use crate::transition::Cause;

/// Maximum out-of-order deltas buffered while an earlier one is missing.
const MAX_PENDING: usize = 256;
/// Seconds of silence after which memberlist alone no longer keeps a node active, and its reported links are stale.
/// Heartbeats and links are sent every second, so five lost in a row indicate a real failure. memberlist is slower if
/// the local node is the isolated one, and keeps any node that merely responds to probes.
pub(crate) const MAX_SILENT: u32 = 5;
/// Seconds that a node stays active after its link fails, which allows a redial (only active nodes are dialed). A link
/// failure is detected within two seconds, so the total is five, matching [`MAX_SILENT`].
const MAX_UNLINKED: u32 = 3;
/// Seconds without a links packet after which the node is polled over the link. Two packets lost in a row are rare, and
/// this leaves time for two polls before [`MAX_SILENT`].
const POLL_AFTER: u32 = 2;
/// How far a goodbye's sequence number may exceed the last heartbeat's. A leaving node sends no more heartbeats; a live
/// one soon overtakes a forged goodbye, whatever number it carried.
const MAX_BYE_SEQ_AHEAD: u64 = 8;

/// The state reported by another node, and its age.
pub(crate) struct Member {
    pub(crate) identity: Identity,
    pub(crate) remote: Arc<RemoteNode>,
    pub(crate) status: Status,
    /// Whether memberlist lists it as a member.
    pub(crate) member: bool,
    /// Whether a pull of its table has completed.
    pub(crate) synced: bool,
    /// Heartbeats in a row that have led to a pull, without one completing.
    pub(crate) pending_pulls: u32,
    /// Whether its table lacks entries that were dropped at the cap.
    pub(crate) capped: bool,
    pub(crate) version: u64,
    pub(crate) endpoints: Replica,
    /// The ID of the snapshot that is still being loaded into `endpoints`, if any. Deltas are buffered until then.
    pub(crate) loading: Option<u64>,
    /// The nodes that it has a healthy link to.
    pub(crate) links: BTreeSet<Link>,
    /// Sequence number of the last heartbeat.
    seq: u64,
    /// Sequence number of the last links message.
    links_seq: u64,
    /// Sequence number of its goodbye, if any. A later heartbeat revokes it.
    bye: Option<u64>,
    /// Seconds since its last message, or since memberlist reported it up.
    silent: u32,
    /// Seconds since the last links message.
    links_age: u32,
    /// Seconds since this node had a healthy link to it. `None` if it never had one.
    unlinked: Option<u32>,
    /// Out-of-order deltas, by base version.
    pending: BTreeMap<u64, Vec<Change>>,
}

impl Member {
    pub(crate) fn new(addr: SocketAddr, identity: Identity) -> Member {
        let remote = Arc::new(RemoteNode {
            id: identity.id.clone(),
            epoch: identity.epoch,
            gossip_addr: addr,
            peer_addr: identity.peer_addr.clone(),
        });
        Member {
            identity,
            remote,
            status: Status::Active,
            member: true,
            synced: false,
            pending_pulls: 0,
            capped: false,
            version: 0,
            endpoints: Replica::default(),
            loading: None,
            links: BTreeSet::new(),
            seq: 0,
            links_seq: 0,
            bye: None,
            silent: 0,
            links_age: 0,
            unlinked: None,
            pending: BTreeMap::new(),
        }
    }

    /// The node's identifier in link lists.
    pub(crate) fn as_link(&self) -> Link {
        self.remote.as_link()
    }

    /// Derives the status. `claimed` returns whether an active node recently reported a link to it.
    pub(crate) fn compute_status(&self, claimed: impl FnOnce() -> bool) -> Status {
        if self.bye.is_some() {
            return Status::Left;
        }
        let linked = self.unlinked.is_some_and(|seconds| seconds < MAX_UNLINKED);
        let heard = self.member && self.silent < MAX_SILENT;
        if linked || heard || claimed() { Status::Active } else { Status::Unreachable }
    }

    /// Whether it is active and a memberlist member.
    pub(crate) fn is_in_touch(&self) -> bool {
        self.member && self.status == Status::Active
    }

    /// Whether it may be alive: a memberlist member, or reachable over a link. Only such nodes exchange messages with
    /// this one and are safe from eviction.
    pub(crate) fn may_be_alive(&self) -> bool {
        self.member || self.status == Status::Active
    }

    /// Whether its reported links are recent enough to use.
    pub(crate) fn links_are_fresh(&self) -> bool {
        self.links_age < MAX_SILENT
    }

    /// Whether its packets have stopped arriving.
    pub(crate) fn packets_are_lost(&self) -> bool {
        self.links_age >= POLL_AFTER
    }

    /// Whether its packets arrive, but pulls from it fail.
    pub(crate) fn pulls_are_lost(&self) -> bool {
        self.pending_pulls > POLL_AFTER
    }

    /// Advances the timers by one second. `linked`: this node has a healthy link to it.
    pub(crate) fn tick(&mut self, linked: bool) {
        self.silent = self.silent.saturating_add(1);
        self.links_age = self.links_age.saturating_add(1);
        self.unlinked = if linked { Some(0) } else { self.unlinked.map(|seconds| seconds.saturating_add(1)) };
    }

    /// Records that memberlist reported it up.
    pub(crate) fn up(&mut self) {
        self.member = true;
        self.silent = 0;
    }

    /// Records a healthy link to it.
    pub(crate) fn linked(&mut self) {
        self.unlinked = Some(0);
    }

    /// Records a heartbeat. Returns `false` if it is a duplicate or out of date.
    pub(crate) fn on_heartbeat(&mut self, seq: u64) -> bool {
        if seq <= self.seq {
            return false;
        }
        self.seq = seq;
        self.silent = 0;
        self.bye = self.bye.filter(|bye| seq <= *bye);
        true
    }

    /// Records a goodbye. Returns `false` if a later heartbeat already arrived.
    pub(crate) fn on_bye(&mut self, seq: u64) -> bool {
        if seq <= self.seq {
            return false;
        }
        self.bye = Some(seq.min(self.seq.saturating_add(MAX_BYE_SEQ_AHEAD)));
        true
    }

    /// Replaces its links and returns whether they changed. Returns `None` if the message is out of date.
    pub(crate) fn set_links(&mut self, seq: u64, to: Vec<Link>) -> Option<bool> {
        if seq <= self.links_seq {
            return None;
        }
        self.links_seq = seq;
        self.links_age = 0;
        self.silent = 0;
        let links = to.into_iter().collect();
        let changed = self.links != links;
        self.links = links;
        Some(changed)
    }

    /// Takes its table. If the node comes back, the table is pulled in full.
    pub(crate) fn clear(&mut self) -> Replica {
        self.version = 0;
        self.synced = false;
        self.capped = false;
        self.loading = None;
        self.pending.clear();
        self.links.clear();
        std::mem::take(&mut self.endpoints)
    }

    /// Sets a listing, or removes it if it has no upstreams. Returns `false` if `cap` leaves no room for it.
    pub(crate) fn set(&mut self, route: &RouteId, listed: Listing, cap: usize) -> bool {
        if listed.upstreams == 0 {
            self.endpoints.remove(route);
        } else if self.endpoints.len() < cap || self.endpoints.get(route).is_some() {
            self.endpoints.insert(route.clone(), self.remote.clone(), listed);
        } else {
            self.capped = true;
            return false;
        }
        true
    }

    /// Whether the entries that were dropped at `cap` should be fetched again. The margin keeps a table that stays above
    /// the cap from being fetched after every removal.
    pub(crate) fn needs_snapshot(&self, cap: usize) -> bool {
        self.capped && self.loading.is_none() && self.endpoints.len() < cap - cap / 10
    }

    /// The cause of the next changes to its table. `local_epoch` is this node's epoch.
    pub(crate) fn table_change(&self, local_epoch: u64) -> Cause {
        let epoch = self.identity.epoch;
        let version = self.version.wrapping_add(1);
        Cause { epoch, version, step: 1, is_baseline: !self.synced && epoch < local_epoch }
    }

    /// The cause of a change of its status. The last heartbeat distinguishes repeated outages with the same table.
    pub(crate) fn status_change(&self) -> Cause {
        let version = self.version ^ self.seq.wrapping_add(1).rotate_left(32);
        Cause { epoch: self.identity.epoch, version, step: 0, is_baseline: false }
    }

    /// Buffers a delta that arrived out of order.
    pub(crate) fn buffer(&mut self, base: u64, changes: Vec<Change>) {
        if self.pending.len() < MAX_PENDING {
            self.pending.insert(base, changes);
        }
    }

    /// Applies the unseen changes after version `base`, then any buffered deltas that follow. Appends the affected
    /// endpoints to `changed` and returns how many were dropped because of `cap`.
    pub(crate) fn apply(
        &mut self,
        base: u64,
        changes: Vec<Change>,
        cap: usize,
        changed: &mut Vec<RouteId>,
    ) -> usize {
        let mut dropped = self.apply_delta(base, changes, cap, changed);
        while let Some((base, changes)) = self.next_pending() {
            dropped += self.apply_delta(base, changes, cap, changed);
        }
        dropped
    }

    fn apply_delta(
        &mut self,
        base: u64,
        changes: Vec<Change>,
        cap: usize,
        changed: &mut Vec<RouteId>,
    ) -> usize {
        let mut dropped = 0;
        for (version, Change { route, listed }) in (base.saturating_add(1)..).zip(changes) {
            if version <= self.version {
                continue;
            }
            // Advance even if the change is dropped below, or it would be pulled forever.
            self.version = version;
            if self.set(&route, listed, cap) {
                changed.push(route);
            } else {
                dropped += 1;
            }
        }
        dropped
    }

    /// The first buffered delta, if it can be applied now. Discards obsolete ones.
    fn next_pending(&mut self) -> Option<(u64, Vec<Change>)> {
        loop {
            let first = self.pending.first_entry()?;
            if *first.key() > self.version {
                return None;
            }
            let (base, changes) = first.remove_entry();
            if base.saturating_add(changes.len() as u64) > self.version {
                return Some((base, changes));
            }
        }
    }
}
