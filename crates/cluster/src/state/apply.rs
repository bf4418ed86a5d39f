//! How each message of another node changes what is known of it.

use std::net::SocketAddr;

use piko_wire::NodeId;

use super::State;
use crate::member::Member;
use crate::message::{Change, Identity, Message};

/// What to do after a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowUp {
    Nothing,
    /// Criteria the sender for what is missing.
    Pull,
}

/// Why a message changes nothing. As the label of `piko_gossip_dropped_total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IgnoreReason {
    /// No member lives at that address, or not the one it speaks of.
    NoMember,
    /// It came before, or something newer did.
    Old,
    /// Endpoints above the cap were left out.
    Capped,
    /// Not a message that comes by itself.
    Unasked,
}

impl IgnoreReason {
    /// The reason as a label of metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            IgnoreReason::NoMember => "no_member",
            IgnoreReason::Old => "old",
            IgnoreReason::Capped => "over_cap",
            IgnoreReason::Unasked => "malformed",
        }
    }
}

impl State {
    /// Takes what the node at that address says.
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
            Message::Pull { .. } => Err(IgnoreReason::Unasked),
        }
    }

    /// The member at that address, if it is the one spoken of: nobody speaks for another.
    fn sender(&mut self, from: SocketAddr, owner: &NodeId, epoch: u64) -> Result<&mut Member, IgnoreReason> {
        let member = self.members.get_mut(&from).filter(|member| member.is_there());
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
            self.members.get(&from).filter(|member| member.is_there()).ok_or(IgnoreReason::NoMember)?;
        let restarted = identity.epoch > known.identity.epoch;
        if restarted {
            // memberlist has not noticed: the process before went without a word.
            self.member_up(from, identity.clone());
        }
        let member = self.sender(from, &identity.id, identity.epoch)?;
        if member.identity != identity {
            return Err(IgnoreReason::NoMember);
        }
        if !member.on_heartbeat(seq) {
            return Err(IgnoreReason::Old);
        }
        // The first pull may come before its owner knows this node, and goes unanswered: where the table is empty, no
        // version says that anything is missing.
        let behind = member.version < version || !member.synced;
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
        let member = self.sender(from, owner, epoch)?;
        if base.saturating_add(changes.len() as u64) <= member.version {
            return Ok(FollowUp::Nothing); // old, and no wonder: packets and answers overlap
        }
        if base > member.version {
            member.buffer(base, changes);
            return Ok(FollowUp::Pull); // something between is missing, or late
        }
        let mut changed = Vec::new();
        let dropped = member.apply(base, changes, cap, &mut changed);
        self.reroute(changed);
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
        let member = self.sender(from, owner, epoch)?;
        if version <= member.version {
            return Err(IgnoreReason::Old);
        }
        let mut dropped = endpoints.len().saturating_sub(cap);
        let table = endpoints.into_iter().filter(|change| change.listed.upstreams > 0).take(cap);
        let table = table.map(|change| (change.route, change.listed)).collect();
        let before = std::mem::replace(&mut member.endpoints, table);
        member.version = version;
        let mut changed: Vec<_> = before.into_keys().chain(member.endpoints.keys().cloned()).collect();
        // Deltas that came ahead of this table may fit on now.
        dropped += member.apply(version, Vec::new(), cap, &mut changed);
        self.reroute(changed);
        if dropped > 0 { Err(IgnoreReason::Capped) } else { Ok(FollowUp::Nothing) }
    }
}
