//! The server side of SOCKS5 (RFC 1928): the CONNECT command, with a user name and password (RFC 1929) if the proxy
//! has no endpoint.

use std::io::{Error, ErrorKind, Result};
use std::net::{Ipv4Addr, Ipv6Addr};

use piko_service::io::abort::AbortOnDrop;
use piko_service::io::copy::{HalfClose, copy_bidirectional};
use piko_tunnel::io::Io;
use piko_wire::DestinationAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tracing::warn;

use super::session::{Access, HANDSHAKE_TIMEOUT, Session};
use crate::error::{AgentError, DialError};
use crate::socks::{
    CONNECT, DOMAIN, IPV4, IPV6, NO_ACCEPTABLE_METHOD, NO_AUTHENTICATION, PASSWORD, PASSWORD_VERSION, VERSION,
};

/// The hint after a failed handshake. With a password above 255 bytes, curl disconnects, and Java sends its excess
/// where the request belongs.
const LOGIN_HINT: &str = "log in with an endpoint and a token of at most 255 bytes; for a longer one, use this port as an HTTP proxy";

/// The status in the reply to a request (RFC 1928, section 6).
#[derive(Clone, Copy)]
enum Reply {
    Succeeded = 0,
    GeneralFailure = 1,
    NotAllowed = 2,
    NetworkUnreachable = 3,
    HostUnreachable = 4,
    ConnectionRefused = 5,
    TtlExpired = 6,
    CommandNotSupported = 7,
    AddressTypeNotSupported = 8,
}

/// Serves a client whose version byte has been read.
pub(super) async fn serve(mut client: AbortOnDrop, access: &Access) -> Result<()> {
    let handshake = handshake(&mut client, access);
    let handshake = timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|late| Err(late.into()));
    let hint = access.endpoint.is_none().then_some(LOGIN_HINT);
    let (session, destination) =
        handshake.inspect_err(|error| warn!(%error, hint, "SOCKS5 handshake failed"))?;
    match access.dial(&session, &destination).await {
        Ok(far) => {
            client.write_all(&Reply::Succeeded.encode()).await?;
            copy_bidirectional(client, far, std::future::pending(), HalfClose::Unlimited).await
        }
        Err(error) => refuse(&mut client, &Reply::of(&error).encode(), error.code()).await,
    }
}

pub(super) async fn handshake(client: &mut impl Io, access: &Access) -> Result<(Session, DestinationAddr)> {
    let session = authenticate(client, access).await?;
    Ok((session, read_request(client).await?))
}

async fn authenticate(client: &mut impl Io, access: &Access) -> Result<Session> {
    let methods = read_prefixed(client).await?;
    if let Some(session) = access.session(None)
        && methods.contains(&NO_AUTHENTICATION)
    {
        return client.write_all(&[VERSION, NO_AUTHENTICATION]).await.map(|()| session);
    }
    if !methods.contains(&PASSWORD) {
        return refuse(client, &[VERSION, NO_ACCEPTABLE_METHOD], "no supported login method").await;
    }
    client.write_all(&[VERSION, PASSWORD]).await?;
    let version = client.read_u8().await?;
    let user = read_prefixed(client).await?;
    let password = read_password(client).await?;
    let login = str::from_utf8(&user).ok().zip(str::from_utf8(&password).ok());
    // Only a node can verify the token, so an invalid one fails the request instead.
    match access.session(login) {
        Some(session) if version == PASSWORD_VERSION => {
            client.write_all(&[PASSWORD_VERSION, 0]).await.map(|()| session)
        }
        _ => refuse(client, &[PASSWORD_VERSION, 1], "invalid login").await,
    }
}

async fn read_request(client: &mut impl Io) -> Result<DestinationAddr> {
    let [version, command, _, kind] = client.read_u32().await?.to_be_bytes();
    let host = match kind {
        IPV4 => Ipv4Addr::from(client.read_u32().await?).to_string(),
        IPV6 => Ipv6Addr::from(client.read_u128().await?).to_string(),
        // Chromium sends IP addresses this way too.
        DOMAIN => String::from_utf8_lossy(&read_prefixed(client).await?).into_owned(),
        _ => return refuse(client, &Reply::AddressTypeNotSupported.encode(), "malformed request").await,
    };
    let port = client.read_u16().await?;
    let host = if host.starts_with('[') { host } else { piko_service::bracketed(&host) };
    match format!("{host}:{port}").parse() {
        _ if version != VERSION || command != CONNECT => {
            refuse(client, &Reply::CommandNotSupported.encode(), "only CONNECT is supported").await
        }
        Ok(destination) => Ok(destination),
        Err(_) => refuse(client, &Reply::NotAllowed.encode(), "invalid destination").await,
    }
}

async fn read_prefixed(client: &mut impl Io) -> Result<Vec<u8>> {
    let mut bytes = vec![0; client.read_u8().await?.into()];
    client.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Reads a password and its length. PySocks encodes a length of 128 or more in UTF-8. Tokens are ASCII, so the second
/// byte of such a length cannot be mistaken for the start of a token.
async fn read_password(client: &mut impl Io) -> Result<Vec<u8>> {
    let (length, mut password) = match client.read_u8().await? {
        lead @ 0xc2..=0xdf => match client.read_u8().await? {
            next @ 0x80..=0xbf => (usize::from(lead & 0x1f) << 6 | usize::from(next & 0x3f), Vec::new()),
            first => (lead.into(), vec![first]),
        },
        length => (length.into(), Vec::new()),
    };
    let start = password.len();
    password.resize(length, 0);
    client.read_exact(&mut password[start..]).await?;
    Ok(password)
}

/// Sends a last message, closes the connection, and returns `reason` as an error.
async fn refuse<T>(client: &mut impl Io, message: &[u8], reason: &str) -> Result<T> {
    client.write_all(message).await?;
    client.shutdown().await?;
    Err(Error::new(ErrorKind::PermissionDenied, reason))
}

impl Reply {
    fn of(error: &AgentError) -> Reply {
        match (error.code(), error) {
            ("service_refused", _) => Reply::ConnectionRefused,
            ("service_dns" | "service_no_route", _) => Reply::HostUnreachable,
            ("service_timeout" | "upstream_timeout" | "connect_timeout", _) => Reply::TtlExpired,
            ("no_upstream" | "endpoint_unknown" | "connect_failed", _) => Reply::NetworkUnreachable,
            (_, AgentError::Dial(DialError::Refused { status, .. })) if status.is_client_error() => {
                Reply::NotAllowed
            }
            _ => Reply::GeneralFailure,
        }
    }

    /// Encodes the reply. Its bound address is left zero, since it would be the agent's, which clients have no use for.
    fn encode(self) -> [u8; 10] {
        [VERSION, self as u8, 0, IPV4, 0, 0, 0, 0, 0, 0]
    }
}
