//! Outgoing messages: deltas, heartbeats, links and pull responses.

use std::net::SocketAddr;
use std::sync::Arc;

use super::{Action, Replicator};
use crate::local::Missing;
use crate::message::{self, Change, Identity, Message};
use crate::node::Status;
use crate::state::State;

impl Replicator {
    /// The response to a poll over a link: the local links, and the changes after version `have` of `epoch`.
    pub fn news(&mut self, epoch: u64, have: u64) -> Vec<Message> {
        let mut news = vec![self.own_links()];
        news.extend(self.changes_since(epoch, have));
        news
    }

    /// The response to a pull from version `have` of `epoch`. Contains at least one message.
    pub fn changes_since(&self, epoch: u64, have: u64) -> Vec<Message> {
        let State { identity, local, .. } = &self.state;
        match local.missing(have) {
            Missing::Changes(changes) if epoch == identity.epoch => message::missed(identity, have, &changes),
            Missing::Changes(_) | Missing::Everything => {
                let all = local.endpoints().iter();
                let endpoints =
                    all.map(|(route, listed)| Change { route: route.clone(), listed: *listed }).collect();
                let owner = identity.id.clone();
                let epoch = identity.epoch;
                vec![Message::Snapshot { owner, epoch, version: local.version(), endpoints }]
            }
        }
    }

    /// The goodbye message and its recipients. Nothing may be sent after it.
    pub fn bye(&mut self) -> (Arc<Message>, Vec<SocketAddr>) {
        let seq = self.next_seq();
        let Identity { id, epoch, .. } = self.identity().clone();
        (Arc::new(Message::Bye { owner: id, epoch, seq }), self.reachable())
    }

    /// Sends pending local changes to all active members.
    pub(super) fn flush(&mut self) {
        let Some((base, changes)) = self.state.local.flush() else { return };
        let deltas = message::deltas(&self.state.identity, base, &changes, self.max_packet);
        let deltas: Vec<_> = deltas.into_iter().map(Arc::new).collect();
        // Inactive members see the version in the next heartbeat and pull.
        for addr in self.members_where(|member| member.status == Status::Active) {
            self.actions.extend(deltas.iter().map(|delta| Action::Send(addr, delta.clone())));
        }
    }

    pub(super) fn heartbeat(&mut self) {
        let identity = self.identity().clone();
        let version = self.state.local.version();
        let seq = self.next_seq();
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
