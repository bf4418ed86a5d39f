//! How messages and identities are written: one version byte, then postcard. What is read is checked.

use crate::message::{Identity, MAX_CHANGES, MAX_LINKS, Message};

/// First byte of every message. Another one is another version's: ignored.
const FORMAT: u8 = 3;
/// Largest message taken, bytes: a table of some million endpoints.
pub const MAX_MESSAGE: usize = 64 << 20;
/// Largest metadata of memberlist, bytes.
const MAX_IDENTITY: usize = 512;
/// Longest address: a host name of 253 and a port.
const MAX_ADDR: usize = 260;

/// A message as it is sent: the version byte, then postcard.
pub fn encode(message: &Message) -> Vec<u8> {
    let bytes = postcard::to_extend(message, vec![FORMAT]);
    bytes.expect("these types always serialise")
}

/// The message that was sent. Returns `None` if it is malformed, too large, or another version's.
pub fn decode(bytes: &[u8]) -> Option<Message> {
    let (&FORMAT, body) = bytes.split_first()? else { return None };
    if body.len() > MAX_MESSAGE {
        return None;
    }
    let message = postcard::from_bytes(body).ok()?;
    let valid = match &message {
        Message::Delta { changes, .. } | Message::Missed { changes, .. } => changes.len() <= MAX_CHANGES,
        Message::Links { to, .. } => to.len() <= MAX_LINKS,
        Message::Heartbeat { identity, .. } => identity.is_valid(),
        Message::Snapshot { .. } | Message::Bye { .. } | Message::Pull { .. } => true,
    };
    valid.then_some(message)
}

/// Several messages in one body: before each its length, four bytes, the highest first.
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

/// The messages of such a body. Returns `None` if one of them is malformed or not whole.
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

/// Does it look like `host:port`? Names are not looked up.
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

/// Why an identity cannot be memberlist's metadata.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// memberlist has no room for it.
    #[error("node id and addresses take {0} bytes, at most {MAX_IDENTITY} fit; shorten them")]
    TooLong(usize),
    /// postcard cannot write it.
    #[error(transparent)]
    Unwritable(#[from] postcard::Error),
}

/// An identity as memberlist's metadata has it.
///
/// # Errors
/// If it is too long for that.
pub fn encode_identity(identity: &Identity) -> Result<Vec<u8>, IdentityError> {
    let bytes = postcard::to_extend(identity, vec![FORMAT])?;
    if bytes.len() > MAX_IDENTITY { Err(IdentityError::TooLong(bytes.len())) } else { Ok(bytes) }
}

/// The identity in memberlist's metadata. Returns `None` if it is no node of this version.
pub fn decode_identity(bytes: &[u8]) -> Option<Identity> {
    let (&FORMAT, body) = bytes.split_first()? else { return None };
    postcard::from_bytes::<Identity>(body).ok().filter(Identity::is_valid)
}
