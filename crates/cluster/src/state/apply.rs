//! Application of incoming messages to the cluster state.

use std::net::SocketAddr;

use piko_wire::NodeId;

use super::State;
use crate::member::Member;
use crate::message::{Change, Identity, Message};
use crate::transition::Cause;

/// The action required after a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowUp {
    Nothing,
    /// Pull the missing changes from the sender.
    Pull,
}

/// The reason a message was ignored. Labels `piko_gossip_dropped_total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IgnoreReason {
    /// The sender is not a member, or not the node that the message describes.
    NoMember,
    /// The message is a duplicate or out of date.
    Old,
    /// Endpoints above the cap were dropped.
    Capped,
    /// The message type is not valid here.
    Unexpected,
}

impl IgnoreReason {
    /// The metric label.
    pub fn as_str(self) -> &'static str {
        match self {
            IgnoreReason::NoMember => "no_member",
            IgnoreReason::Old => "old",
            IgnoreReason::Capped => "over_cap",
            IgnoreReason::Unexpected => "malformed",
        }
    }
}

impl State {
    /// Applies a message from the node at `from`.
    pub(crate) fn apply(&mut self, from: SocketAddr, message: Message) -> Result<FollowUp, IgnoreReason> {
        match message {
            Message::Delta { owner, epoch, base, changes }
            | Message::Missed { owner, epoch, base, changes } => {
                self.delta(from, &owner, epoch, base, changes)
            }
            Message::Heartbeat { identity, version, seq } => self.heartbeat(from, identity, version, seq),
            Message::Snapshot { owner, epoch, version, endpoints } => {
                self.snapshot(from, &owner, epoch, version, endpoints)
            }
            Message::Bye { owner, epoch, seq } => {
                if !self.sender(from, &owner, epoch)?.on_bye(seq) {
                    return Err(IgnoreReason::Old);
                }
                self.update_status(from);
                Ok(FollowUp::Nothing)
            }
            Message::Links { owner, epoch, seq, to } => {
                let changed =
                    self.sender(from, &owner, epoch)?.set_links(seq, to).ok_or(IgnoreReason::Old)?;
                if changed {
                    self.changes += 1;
                    self.update_all_statuses();
                } else {
                    self.update_status(from);
                }
                Ok(FollowUp::Nothing)
            }
            Message::Pull { .. } => Err(IgnoreReason::Unexpected),
        }
    }

    /// The member at `from`, if it matches `owner` and `epoch`. A node may only report its own state.
    fn sender(&mut self, from: SocketAddr, owner: &NodeId, epoch: u64) -> Result<&mut Member, IgnoreReason> {
        let member = self.members.get_mut(&from).filter(|member| member.may_be_alive());
        let is_sender = |member: &&mut Member| member.identity.id == *owner && member.identity.epoch == epoch;
        member.filter(is_sender).ok_or(IgnoreReason::NoMember)
    }

    fn heartbeat(
        &mut self,
        from: SocketAddr,
        identity: Identity,
        version: u64,
        seq: u64,
    ) -> Result<FollowUp, IgnoreReason> {
        let known =
            self.members.get(&from).filter(|member| member.may_be_alive()).ok_or(IgnoreReason::NoMember)?;
        let restarted = identity.epoch > known.identity.epoch;
        if restarted {
            // The previous process exited without a goodbye, and memberlist has not noticed.
            self.member_up(from, identity.clone());
        }
        let cap = self.caps.endpoints;
        let member = self.sender(from, &identity.id, identity.epoch)?;
        if member.identity != identity {
            return Err(IgnoreReason::NoMember);
        }
        if !member.on_heartbeat(seq) {
            return Err(IgnoreReason::Old);
        }
        // The first pull gets no response if the owner does not know this node yet. With an empty table, the version
        // would not reveal that.
        let behind = member.loading.is_none()
            && (member.version < version || !member.synced || member.needs_snapshot(cap));
        member.pending_pulls = if behind { member.pending_pulls.saturating_add(1) } else { 0 };
        self.update_status(from);
        Ok(if self.is_active(from) && (restarted || behind) { FollowUp::Pull } else { FollowUp::Nothing })
    }

    fn delta(
        &mut self,
        from: SocketAddr,
        owner: &NodeId,
        epoch: u64,
        base: u64,
        changes: Vec<Change>,
    ) -> Result<FollowUp, IgnoreReason> {
        let cap = self.caps.endpoints;
        let local_epoch = self.identity.epoch;
        let member = self.sender(from, owner, epoch)?;
        if base.saturating_add(changes.len() as u64) <= member.version {
            return Ok(FollowUp::Nothing); // expected: packets and pull responses overlap
        }
        if member.loading.is_some() {
            member.buffer(base, changes);
            return Ok(FollowUp::Nothing);
        }
        if base > member.version {
            member.buffer(base, changes);
            return Ok(FollowUp::Pull); // an earlier delta is lost or delayed
        }
        let cause = member.table_change(local_epoch);
        let mut changed = Vec::new();
        let dropped = member.apply(base, changes, cap, &mut changed);
        self.reroute_all(from, cause, &changed);
        if dropped > 0 { Err(IgnoreReason::Capped) } else { Ok(FollowUp::Nothing) }
    }

    fn snapshot(
        &mut self,
        from: SocketAddr,
        owner: &NodeId,
        epoch: u64,
        version: u64,
        endpoints: Vec<Change>,
    ) -> Result<FollowUp, IgnoreReason> {
        let cap = self.caps.endpoints;
        let local_epoch = self.identity.epoch;
        let member = self.sender(from, owner, epoch)?;
        // One snapshot at a time bounds memory. A later heartbeat reveals what is still missing.
        let is_needed = version > member.version || version == member.version && member.needs_snapshot(cap);
        if !is_needed || member.loading.is_some() {
            return Err(IgnoreReason::Old);
        }
        let cause = Cause { version, step: 0, ..member.table_change(local_epoch) };
        member.version = version;
        let is_capped = endpoints.len() > cap;
        self.queue_snapshot(from, cause, endpoints);
        if is_capped { Err(IgnoreReason::Capped) } else { Ok(FollowUp::Nothing) }
    }
}
