//! What a node tells the others: its changes, its heartbeat, its links, and what they ask for.

use std::net::SocketAddr;
use std::sync::Arc;

use super::{Action, Replicator};
use crate::local::Missing;
use crate::message::{self, Change, Identity, Message};
use crate::node::Status;
use crate::state::State;

impl Replicator {
    /// What a node that has `have` of this node's table in that epoch would know if it had got all packets: the links,
    /// and what it missed.
    pub fn news(&mut self, epoch: u64, have: u64) -> Vec<Message> {
        let mut news = vec![self.own_links()];
        news.extend(self.answer(epoch, have));
        news
    }

    /// The answer to one who has `have` of this node's table in that epoch: at least one message.
    pub fn answer(&self, epoch: u64, have: u64) -> Vec<Message> {
        let State { identity, local, .. } = &self.state;
        match local.missing(have) {
            Missing::Changes(changes) if epoch == identity.epoch => message::missed(identity, have, &changes),
            Missing::Changes(_) | Missing::Everything => {
                let all = local.endpoints().iter();
                let endpoints =
                    all.map(|(route, listed)| Change { route: route.clone(), listed: *listed }).collect();
                let (owner, epoch) = (identity.id.clone(), identity.epoch);
                vec![Message::Snapshot { owner, epoch, version: local.version(), endpoints }]
            }
        }
    }

    /// Leaving: the goodbye, and the members that are to hear it. Nothing may be sent after it.
    pub fn bye(&mut self) -> (Arc<Message>, Vec<SocketAddr>) {
        let seq = self.next_seq();
        let Identity { id, epoch, .. } = self.identity().clone();
        (Arc::new(Message::Bye { owner: id, epoch, seq }), self.reachable())
    }

    /// Own changes, to all that take part.
    pub(super) fn flush(&mut self) {
        let Some((base, changes)) = self.state.local.flush() else { return };
        let deltas = message::deltas(&self.state.identity, base, &changes, self.max_packet);
        let deltas: Vec<_> = deltas.into_iter().map(Arc::new).collect();
        // The others hear the version with the next heartbeat, and pull.
        for addr in self.members_where(|member| member.status == Status::Active) {
            self.actions.extend(deltas.iter().map(|delta| Action::Send(addr, delta.clone())));
        }
    }

    pub(super) fn heartbeat(&mut self) {
        let (identity, version, seq) = (self.identity().clone(), self.state.local.version(), self.next_seq());
        self.broadcast(Message::Heartbeat { identity, version, seq });
    }

    pub(super) fn broadcast_links(&mut self) {
        let links = self.own_links();
        self.broadcast(links);
    }

    fn own_links(&mut self) -> Message {
        let seq = self.next_seq();
        message::links(&self.state.identity, seq, self.state.links.iter().copied())
    }

    fn broadcast(&mut self, message: Message) {
        let message = Arc::new(message);
        let to = self.reachable().into_iter();
        self.actions.extend(to.map(|addr| Action::Send(addr, message.clone())));
    }

    pub(crate) fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }
}
