//! Gossip messages and their size limits.

use std::net::SocketAddr;

use piko_wire::{NodeId, RouteId};
use serde::{Deserialize, Serialize};

/// Maximum changes per delta.
pub(crate) const MAX_CHANGES: usize = 4096;
/// Maximum agents listed per endpoint and node. Each costs about five bytes in packets.
pub const MAX_AGENTS: usize = 8;
/// Maximum links per message. A link takes 14 bytes with IPv4 and 26 with IPv6, so about 80 fit in a packet of the
/// default size. Larger clusters rely on IP fragmentation.
pub(crate) const MAX_LINKS: usize = 1024;

/// A node's identity. Travels in memberlist's metadata and in heartbeats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node ID.
    pub id: NodeId,
    /// Process start time in Unix milliseconds. A newer epoch replaces the state of an older one.
    pub epoch: u64,
    /// The advertised address of its proxy port.
    pub proxy_addr: String,
    /// The advertised address of its admin port.
    pub admin_addr: String,
    /// Where other nodes send requests.
    pub peer_addr: String,
}

/// A node's upstreams for one endpoint and protocol.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The number of upstreams. 0 removes the endpoint from the node's table.
    pub upstreams: u32,
    /// How many of them are ejected because their service is failing.
    pub out: u32,
    /// Keys of the agents behind the remaining upstreams, so an agent with tunnels to several nodes counts once. 0 is
    /// an empty slot. All are empty above [`MAX_AGENTS`] agents, where deduplication makes no difference.
    pub agents: [u32; MAX_AGENTS],
    /// The lowest priority number of the remaining upstreams. `agents` lists only those that have it. It is encoded
    /// after the message: see [`crate::encoding`].
    #[serde(skip)]
    pub priority: u8,
    /// How many upstreams of a TCP listing are listeners that the HTTP listing has too. It is encoded after the message.
    #[serde(skip)]
    pub duplicates: u16,
}

impl Listing {
    /// The keys of the listed agents.
    pub fn agents(&self) -> impl Iterator<Item = u32> {
        self.agents.into_iter().filter(|key| *key != 0)
    }

    /// The number of upstreams to count in totals across protocols.
    pub fn distinct(self) -> u32 {
        self.upstreams.saturating_sub(self.duplicates.into())
    }

    /// The number of upstreams that are not ejected.
    pub fn good(self) -> u32 {
        self.upstreams.saturating_sub(self.out)
    }
}

/// One change to a table. The name is validated during decoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The endpoint and its protocol.
    #[serde(with = "as_key")]
    pub route: RouteId,
    /// The new listing. Zero upstreams removes the entry.
    pub listed: Listing,
}

/// A route in the form that earlier releases read. Whether it is UDP follows the message: see [`crate::encoding`].
mod as_key {
    use piko_wire::{RouteId, RouteKey};
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(super) fn serialize<S: Serializer>(route: &RouteId, serializer: S) -> Result<S::Ok, S::Error> {
        route.key().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RouteId, D::Error> {
        RouteKey::deserialize(deserializer).map(RouteId::from)
    }
}

/// The remote end of a link: a gossip address and the epoch of the process there.
pub type Link = (SocketAddr, u64);

/// A gossip message. A node only ever reports its own state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Table changes. Change `i` produces version `base + 1 + i`.
    Delta {
        /// The sender's ID.
        owner: NodeId,
        /// The sender's epoch.
        epoch: u64,
        /// The version before the first change.
        base: u64,
        /// The changes, in order.
        changes: Vec<Change>,
    },
    /// The sender's identity and table version.
    Heartbeat {
        /// The sender's current identity.
        identity: Identity,
        /// The version of the sender's table.
        version: u64,
        /// Sequence number, increasing within an epoch.
        seq: u64,
    },
    /// A request for the changes after `have`, or for a snapshot if the epoch is out of date.
    Pull {
        /// The owner's epoch, as known to the requester.
        epoch: u64,
        /// The requester's version of the table.
        have: u64,
    },
    /// The owner's full table, replacing the receiver's copy.
    Snapshot {
        /// The sender's ID.
        owner: NodeId,
        /// The sender's epoch.
        epoch: u64,
        /// The table's version.
        version: u64,
        /// Every endpoint that has an upstream at the owner.
        endpoints: Vec<Change>,
    },
    /// A goodbye: the sender is shutting down and must get no more requests.
    Bye {
        /// The sender's ID.
        owner: NodeId,
        /// The sender's epoch.
        epoch: u64,
        /// Continues the sequence of its heartbeats.
        seq: u64,
    },
    /// A delta in response to a pull, sent on the pull's connection.
    Missed {
        /// The sender's ID.
        owner: NodeId,
        /// The sender's epoch.
        epoch: u64,
        /// The version before the first change.
        base: u64,
        /// The changes, in order. Empty if the requester is up to date.
        changes: Vec<Change>,
    },
    /// The nodes that the sender has a healthy link to.
    Links {
        /// The sender's ID.
        owner: NodeId,
        /// The sender's epoch.
        epoch: u64,
        /// Sequence number, increasing within an epoch.
        seq: u64,
        /// The remote ends, sorted by address.
        to: Vec<Link>,
    },
}

impl Message {
    /// Whether the message is sent as a packet rather than over a connection.
    pub fn in_packet(&self) -> bool {
        matches!(
            self,
            Message::Delta { .. } | Message::Heartbeat { .. } | Message::Bye { .. } | Message::Links { .. }
        )
    }

    /// The table changes in the message.
    pub(crate) fn changes(&self) -> &[Change] {
        match self {
            Message::Delta { changes, .. } | Message::Missed { changes, .. } => changes,
            Message::Snapshot { endpoints, .. } => endpoints,
            _ => &[],
        }
    }

    pub(crate) fn changes_mut(&mut self) -> &mut [Change] {
        match self {
            Message::Delta { changes, .. } | Message::Missed { changes, .. } => changes,
            Message::Snapshot { endpoints, .. } => endpoints,
            _ => &mut [],
        }
    }

    /// The number of endpoints or links in the message.
    pub fn entries(&self) -> usize {
        match self {
            Message::Delta { changes, .. } | Message::Missed { changes, .. } => changes.len(),
            Message::Snapshot { endpoints, .. } => endpoints.len(),
            Message::Links { to, .. } => to.len(),
            Message::Heartbeat { .. } | Message::Pull { .. } | Message::Bye { .. } => 0,
        }
    }
}

/// Splits changes into deltas of at most `max_delta` bytes each.
pub(crate) fn deltas(
    identity: &Identity,
    mut base: u64,
    changes: &[Change],
    max_delta: usize,
) -> Vec<Message> {
    let mut messages = Vec::new();
    let mut rest = changes;
    while !rest.is_empty() {
        let mut size = identity.id.as_str().len() + 32;
        let fits = rest.iter().take(MAX_CHANGES).take_while(|change| {
            // An agent key takes five bytes, an empty slot one. The 12 cover a length, two counts and the trailer.
            let agents = change.listed.agents.iter().map(|key| if *key == 0 { 1 } else { 5 });
            size += change.route.text_len() + 12 + agents.sum::<usize>();
            size <= max_delta
        });
        // Always take at least one change, however large, to guarantee progress.
        let n = fits.count().max(1);
        let (now, later) = rest.split_at(n);
        let owner = identity.id.clone();
        let epoch = identity.epoch;
        messages.push(Message::Delta { owner, epoch, base, changes: now.to_vec() });
        base += n as u64;
        rest = later;
    }
    messages
}

/// Splits changes for a connection, where only their count is limited. Returns at least one message, so the requester
/// can distinguish an empty response from a closed connection.
pub(crate) fn missed(identity: &Identity, mut base: u64, changes: &[Change]) -> Vec<Message> {
    let message = |base, changes: &[Change]| {
        let owner = identity.id.clone();
        let epoch = identity.epoch;
        Message::Missed { owner, epoch, base, changes: changes.to_vec() }
    };
    if changes.is_empty() {
        return vec![message(base, changes)];
    }
    let mut messages = Vec::new();
    for changes in changes.chunks(MAX_CHANGES) {
        messages.push(message(base, changes));
        base += changes.len() as u64;
    }
    messages
}

/// Builds a links message with at most [`MAX_LINKS`] entries.
pub(crate) fn links(identity: &Identity, seq: u64, to: impl Iterator<Item = Link>) -> Message {
    let owner = identity.id.clone();
    let epoch = identity.epoch;
    Message::Links { owner, epoch, seq, to: to.take(MAX_LINKS).collect() }
}
