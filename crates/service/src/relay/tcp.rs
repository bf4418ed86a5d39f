//! The relay of a CONNECT stream to a TCP service.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::header::SEC_WEBSOCKET_PROTOCOL;
use http::{HeaderMap, HeaderValue, Request, Response};
use piko_tunnel::handshake::{WS_TCP_PROTOCOL, lists};
use piko_tunnel::io::{BoxIo, websocket};
use piko_tunnel::stream::byte_stream::TunnelStream;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{EndpointId, headers};
use tokio::time::timeout;
use tokio_util::io::{InspectReader, InspectWriter};
use tracing::debug;

use super::exchange::{ByteCounts, count};
use crate::client::connect::timed_out;
use crate::client::error::{AgentFailure, NoResponse};
use crate::io::abort::AbortOnDrop;
use crate::io::copy::{HalfClose, copy_bidirectional};

/// Returns whether a CONNECT stream carries datagrams.
pub fn is_udp_flow(request: &Request<Receiver>) -> bool {
    request.headers().get(headers::UPGRADE).is_some_and(|kind| kind == headers::UDP_FRAMING)
}

/// Waits for a connection to the service, a timeout, or a client disconnect.
pub async fn connect(
    connecting: impl Future<Output = Result<BoxIo, AgentFailure>>,
    limit: Duration,
    respond: &mut SendResponse<Bytes>,
) -> Result<BoxIo, NoResponse> {
    tokio::select! {
        connected = timeout(limit, connecting) => Ok(connected.map_err(|_| timed_out())??),
        _ = poll_fn(|cx| respond.poll_reset(cx)) => Err(NoResponse::ClientGone),
    }
}

/// Accepts the client's connection and copies in both directions until `abort` completes; see
/// [`copy_bidirectional`].
pub async fn copy(
    request: Request<Receiver>,
    respond: &mut SendResponse<Bytes>,
    service_io: BoxIo,
    endpoint: &EndpointId,
    abort: impl Future<Output = ()>,
) -> ByteCounts {
    let up = AtomicU64::new(0);
    let down = AtomicU64::new(0);
    let service_io = InspectReader::new(AbortOnDrop::new(service_io), |data| count(&down, data));
    let service_io = InspectWriter::new(service_io, |data| count(&up, data));

    let is_websocket = request.headers().contains_key(headers::UPGRADE);
    let (head, body) = request.into_parts();
    if let Ok(send) = respond.send_response(opened(&head.headers), false) {
        let client_io = TunnelStream::new(send, body, Bytes::new());
        let gone = client_io.reset();
        let client_io: BoxIo = if is_websocket {
            // The client connected over WebSocket, so its bytes are framed as messages.
            Box::new(websocket::server(client_io).await.negotiated(&head.headers))
        } else {
            Box::new(client_io)
        };

        let ended = tokio::select! {
            biased;
            ended = copy_bidirectional(client_io, service_io, gone, HalfClose::Unlimited) => ended,
            () = abort => Err(std::io::ErrorKind::ConnectionAborted.into()),
        };
        // The debug level is enough, because both peers have seen how the connection ended.
        debug!(%endpoint, ?ended, "connection ended");
    }
    ByteCounts { up: up.load(Relaxed), down: down.load(Relaxed) }
}

/// Builds the response that opens the connection. It accepts the half-close WebSocket subprotocol if the client offered
/// that.
fn opened(request_headers: &HeaderMap) -> Response<()> {
    let mut response = Response::new(());
    if lists(request_headers, SEC_WEBSOCKET_PROTOCOL, WS_TCP_PROTOCOL) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(WS_TCP_PROTOCOL));
    }
    response
}
