//! Wire encoding of messages and identities: a version byte, then postcard. Decoding validates the input.
//!
//! If a message has a listing with a priority, one byte per listing follows it. If one has duplicates, two more
//! bytes per listing follow those. If one is for UDP, a further byte per listing marks which. Earlier releases ignore
//! trailing bytes, and so read UDP as TCP.

use std::convert::Infallible;

use piko_wire::{Protocol, RouteId};

use crate::message::{Identity, MAX_CHANGES, MAX_LINKS, Message};

/// The format version, sent as the first byte. Messages with another version are ignored.
const FORMAT: u8 = 3;
/// Maximum message size in bytes. An endpoint with one agent takes its name and 15 bytes, so a snapshot holds a million
/// with names of up to 48 bytes, and 200,000 with any names.
pub const MAX_MESSAGE: usize = 64 << 20;
/// Maximum size of memberlist metadata in bytes.
const MAX_IDENTITY: usize = 512;
/// Maximum address length: a 253-byte host name and a port.
const MAX_ADDR: usize = 260;

/// Encodes a message.
pub fn encode(message: &Message) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    postcard::to_extend(message, &mut bytes).expect("these types always serialize");
    let changes = message.changes();
    let has_udp = changes.iter().any(|change| change.route.is_udp());
    let has_duplicates = has_udp || changes.iter().any(|change| change.listed.duplicates > 0);
    if has_duplicates || changes.iter().any(|change| change.listed.priority > 0) {
        bytes.extend(changes.iter().map(|change| change.listed.priority));
    }
    if has_duplicates {
        bytes.extend(changes.iter().flat_map(|change| change.listed.duplicates.to_be_bytes()));
    }
    if has_udp {
        bytes.extend(changes.iter().map(|change| u8::from(change.route.is_udp())));
    }
    bytes
}

/// Decodes a message. Returns `None` if it is malformed, too large, or has another version.
pub fn decode(bytes: &[u8]) -> Option<Message> {
    let (&FORMAT, body) = bytes.split_first()? else { return None };
    if body.len() > MAX_MESSAGE {
        return None;
    }
    let (mut message, trailer) = postcard::take_from_bytes::<Message>(body).ok()?;
    let count = message.changes().len();
    let (priorities, trailer) = trailer.split_at(count.min(trailer.len()));
    let (duplicates, udp) = trailer.split_at((2 * count).min(trailer.len()));
    for (change, priority) in message.changes_mut().iter_mut().zip(priorities) {
        change.listed.priority = *priority;
    }
    for (change, duplicates) in message.changes_mut().iter_mut().zip(duplicates.as_chunks::<2>().0) {
        change.listed.duplicates = u16::from_be_bytes(*duplicates);
    }
    for (change, udp) in message.changes_mut().iter_mut().zip(udp) {
        if *udp == 1 && change.route.protocol == Protocol::Tcp {
            change.route = RouteId::udp(change.route.endpoint.clone());
        }
    }
    let valid = match &message {
        Message::Delta { changes, .. } | Message::Missed { changes, .. } => changes.len() <= MAX_CHANGES,
        Message::Links { to, .. } => to.len() <= MAX_LINKS,
        Message::Heartbeat { identity, .. } => identity.is_valid(),
        Message::Snapshot { .. } | Message::Bye { .. } | Message::Pull { .. } => true,
    };
    valid.then_some(message)
}

/// Encodes several messages into one body, each prefixed with its length as a big-endian `u32`.
pub fn encode_all(messages: &[Message]) -> Vec<u8> {
    let mut all = Vec::new();
    for message in messages {
        let bytes = encode(message);
        // A table is bounded by what agents may register, far below 4 GiB.
        all.extend_from_slice(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
        all.extend_from_slice(&bytes);
    }
    all
}

/// Decodes a body from [`encode_all`]. Returns `None` if any message is malformed or truncated.
pub fn decode_all(mut body: &[u8]) -> Option<Vec<Message>> {
    let mut messages = Vec::new();
    while !body.is_empty() {
        let (length, rest) = body.split_first_chunk::<4>()?;
        let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
        let (message, rest) = rest.split_at_checked(length)?;
        messages.push(decode(message)?);
        body = rest;
    }
    Some(messages)
}

/// Whether `addr` has the form `host:port`. Does not resolve names.
fn is_addr(addr: &str) -> bool {
    let Some((host, port)) = addr.rsplit_once(':') else { return false };
    let fits = addr.len() <= MAX_ADDR && !host.is_empty() && host.chars().all(|c| c.is_ascii_graphic());
    fits && port.parse::<u16>().is_ok()
}

impl Identity {
    fn is_valid(&self) -> bool {
        [&self.proxy_addr, &self.admin_addr, &self.peer_addr].into_iter().all(|addr| is_addr(addr))
    }
}

/// A failure to encode an identity as memberlist metadata.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// It exceeds memberlist's size limit.
    #[error("node id and addresses take {0} bytes, at most {MAX_IDENTITY} fit; shorten them")]
    TooLong(usize),
    /// Serialization failed.
    #[error(transparent)]
    Serialize(#[from] postcard::SerializerError<Infallible, Infallible>),
}

/// Encodes an identity as memberlist metadata.
///
/// # Errors
/// If it is too long.
pub fn encode_identity(identity: &Identity) -> Result<Vec<u8>, IdentityError> {
    let mut bytes = vec![FORMAT];
    postcard::to_extend(identity, &mut bytes)?;
    if bytes.len() > MAX_IDENTITY { Err(IdentityError::TooLong(bytes.len())) } else { Ok(bytes) }
}

/// Decodes memberlist metadata. Returns `None` if it is invalid or has another version.
pub fn decode_identity(bytes: &[u8]) -> Option<Identity> {
    let (&FORMAT, body) = bytes.split_first()? else { return None };
    postcard::from_bytes::<Identity>(body).ok().filter(Identity::is_valid)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::message::{Change, Listing};

    #[test]
    fn duplicates_follow_what_earlier_releases_read() {
        let delta = |duplicates| {
            let listed = Listing { upstreams: 300, duplicates, ..Listing::default() };
            let changes = vec![Change { route: "tcp:a".parse().unwrap(), listed }];
            Message::Delta { owner: "node".parse().unwrap(), epoch: 1, base: 0, changes }
        };
        assert_eq!(encode(&delta(258)), [encode(&delta(0)), vec![0, 1, 2]].concat());
        assert_eq!(decode(&encode(&delta(258))), Some(delta(258)));
    }

    #[test]
    fn earlier_releases_read_udp_as_tcp() {
        let delta = |routes: [&str; 2]| {
            let listed = Listing { upstreams: 1, ..Listing::default() };
            let changes = routes.map(|route| Change { route: route.parse().unwrap(), listed }).into();
            Message::Delta { owner: "node".parse().unwrap(), epoch: 1, base: 0, changes }
        };
        let tcp = delta(["tcp:a", "tcp:b"]);
        let mixed = delta(["tcp:a", "udp:b"]);
        assert_eq!(encode(&mixed), [encode(&tcp), vec![0, 0, 0, 0, 0, 0, 0, 1]].concat());
        assert_eq!(decode(&encode(&mixed)), Some(mixed));
    }
}
