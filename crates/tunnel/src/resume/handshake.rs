//! The agent's request headers, and the greeting with which a node accepts them.
//!
//! The greeting follows the 101. A response header could be removed on the way, and the ends would then disagree about
//! the framing.

use std::io::{Error, ErrorKind, Result};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::handshake::BUNDLE;
use crate::io::{BoxIo, rewind};
use crate::limits::HANDSHAKE_TIMEOUT;

/// The request header which shows that the agent can resume this tunnel or lane. The value is `1`.
pub const RESUMABLE: HeaderName = HeaderName::from_static("x-piko-resumable");
/// The request header with a [`ResumeRequest`].
pub const RESUME: HeaderName = HeaderName::from_static("x-piko-resume");
/// The request header with a name that the agent keeps across restarts.
pub const INSTANCE: HeaderName = HeaderName::from_static("x-piko-instance");
/// The request header that marks the first tunnel of the agent's process.
pub const STARTED: HeaderName = HeaderName::from_static("x-piko-started");
/// The owner's error code for a tunnel that it does not have, or that is somebody else's.
pub const UNKNOWN_TUNNEL: &str = "unknown_tunnel";
/// The owner's error code if an attempt with this number has already won, or its byte count is impossible.
pub const RESUME_REFUSED: &str = "resume_refused";
/// Another node's error code if the owner is not in its cluster.
pub const UNKNOWN_OWNER: &str = "unknown_owner";
/// The first byte of a greeting. HTTP/2's preface starts with `P`.
const GREETING: u8 = 0;

/// The name of one connection of a tunnel, with which its agent can resume it. It has no `Debug`, which keeps it out of
/// logs.
#[derive(Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ticket {
    /// The ID of the node that has the tunnel.
    pub owner: String,
    /// A secret that only the two ends know, and the nodes that relay.
    pub secret: [u8; 16],
}

impl Ticket {
    /// Creates a ticket with a new secret.
    pub fn random(owner: &NodeId) -> Ticket {
        Ticket { owner: owner.to_string(), secret: rand::random() }
    }
}

/// An agent's request to continue a tunnel on this connection.
#[non_exhaustive]
pub struct ResumeRequest {
    /// The ticket from the first connection's greeting.
    pub ticket: Ticket,
    /// A number that increases with each resumption. Concurrent attempts share a number, so that only one wins.
    pub attempt: u64,
    /// The bytes that the agent has received.
    pub received: u64,
}

impl ResumeRequest {
    /// Creates a request for `ticket` by an agent that has received `received` bytes.
    pub fn new(ticket: Ticket, attempt: u64, received: u64) -> ResumeRequest {
        ResumeRequest { ticket, attempt, received }
    }

    /// Encodes the request as headers.
    pub fn headers(&self) -> HeaderMap {
        let ResumeRequest { ticket: Ticket { owner, secret }, attempt, received } = self;
        let value = format!("{:032x} {attempt} {received} {owner}", u128::from_be_bytes(*secret));
        // An earlier node refuses a lane of an unknown bundle, where it would otherwise open a tunnel.
        let mut headers = HeaderMap::from_iter([(BUNDLE, HeaderValue::from(0))]);
        if let Ok(mut value) = HeaderValue::try_from(value) {
            value.set_sensitive(true);
            headers.insert(RESUME, value);
        }
        headers
    }

    /// Decodes a request. Returns `None` if the header is missing or malformed.
    pub fn read(headers: &HeaderMap) -> Option<ResumeRequest> {
        let mut fields = std::str::from_utf8(headers.get(RESUME)?.as_bytes()).ok()?.splitn(4, ' ');
        let secret = u128::from_str_radix(fields.next()?, 16).ok()?.to_be_bytes();
        let attempt = fields.next()?.parse().ok()?;
        let received = fields.next()?.parse().ok()?;
        Some(ResumeRequest { ticket: Ticket { owner: fields.next()?.to_owned(), secret }, attempt, received })
    }
}

/// The node's first message on each connection of a resumable tunnel.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Greeting {
    /// This is the first connection, and the ticket can resume it.
    Ticket(Ticket),
    /// The connection carries nothing, because the node has [parked](crate::handshake::PARK) it.
    Parked,
    /// The connection continues an earlier one.
    Resumed {
        /// The bytes that the node has received.
        received: u64,
        /// The connection is relayed or comes from a new address, so the agent should open another for new streams.
        replace: bool,
        /// Whether the node routes new streams to this connection until it is replaced. Nodes of 0.5.0 do not report
        /// that.
        #[serde(default)]
        may_serve: bool,
    },
}

impl Greeting {
    /// Sends the greeting, within the handshake timeout.
    pub async fn send(&self, io: &mut BoxIo) -> Result<()> {
        let json = serde_json::to_vec(self)?;
        let length = u16::try_from(json.len()).map_err(Error::other)?.to_be_bytes();
        let send = async {
            io.write_all(&[&[GREETING][..], &length, &json].concat()).await?;
            io.flush().await
        };
        timeout(HANDSHAKE_TIMEOUT, send).await?
    }

    /// Reads the greeting, unless the node starts with HTTP/2.
    pub async fn receive(mut io: BoxIo) -> Result<(Option<Greeting>, BoxIo)> {
        let receive = async move {
            let first = io.read_u8().await?;
            if first != GREETING {
                return Ok((None, rewind(Bytes::from(vec![first]), io)));
            }
            let mut json = vec![0; io.read_u16().await?.into()];
            io.read_exact(&mut json).await?;
            // The parser's message could quote the secret.
            let malformed = |_| Error::new(ErrorKind::InvalidData, "malformed greeting");
            Ok((Some(serde_json::from_slice(&json).map_err(malformed)?), io))
        };
        timeout(HANDSHAKE_TIMEOUT, receive).await?
    }
}
