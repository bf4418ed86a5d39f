//! Proxying of one TCP connection from the node to the service.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::header::SEC_WEBSOCKET_PROTOCOL;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use piko_telemetry::access_line;
use piko_telemetry::access_log::{Field, ms};
use piko_telemetry::traces::Context;
use piko_tunnel::handshake::{WS_TCP_PROTOCOL, lists};
use piko_tunnel::io::BoxIo;
use piko_tunnel::io::websocket;
use piko_tunnel::stream::byte_stream::TunnelStream;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::headers;
use tokio_util::io::{InspectReader, InspectWriter};
use tracing::debug;

use super::http::{CLIENT_GONE, count};
use crate::client::connect::{self, ConnectFor};
use crate::client::error::{Failure, classify_connect, reply};
use crate::config::Place;
use crate::io::abort::AbortOnDrop;
use crate::io::copy::copy_bidirectional;
use crate::limits::CONNECT_TIMEOUT;
use crate::service::Service;

/// Where a TCP connection goes.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'a> {
    Socket(&'a Place),
    Custom(&'a ConnectFor),
}

/// Connects to the service and copies in both directions; see [`copy_bidirectional`].
pub(crate) async fn serve(
    request: Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    service: &Service,
    destination: Destination<'_>,
) {
    let started = Instant::now();
    let counted = service.count(request.method());
    let limit = service.timeout.unwrap_or(CONNECT_TIMEOUT);
    let client = client(request.headers());
    let connecting = async {
        match destination {
            Destination::Socket(place) => connect::raw(place, service.proxy_protocol, client).await,
            Destination::Custom(connect) => connect(client).await.map_err(|e| classify_connect(&e)),
        }
    };
    let connected = tokio::select! {
        connected = tokio::time::timeout(limit, connecting) => connected,
        _ = poll_fn(|cx| respond.poll_reset(cx)) => return counted.done(CLIENT_GONE),
    };
    let service_io = match connected.unwrap_or_else(|_| Err(connect::timed_out())) {
        Ok(stream) => stream,
        Err(Failure::Refused) if matches!(destination, Destination::Custom(_)) => {
            return respond.send_reset(Reason::REFUSED_STREAM);
        }
        Err(failure) => {
            service.log_failure(failure, &service.addr);
            counted.done(reply(
                &mut respond,
                request.method(),
                (None, request.headers().get(headers::REQUEST_ID)),
                failure,
            ));
            return;
        }
    };
    let log = &service.access_log;
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let request_id = log.show(Field::RequestId, || header(headers::REQUEST_ID)).flatten();
    let trace_id =
        log.show(Field::TraceId, || Context::trace_id(request.headers()).map(str::to_owned)).flatten();
    if !log.config.disable {
        access_line!(
            log.config.level.as_str(), endpoint = %service.endpoint, request_id, trace_id, "connection opened"
        );
    }
    let (up, down) = (AtomicU64::new(0), AtomicU64::new(0));
    let service_io = InspectReader::new(AbortOnDrop::new(service_io), |data| count(&down, data));
    let service_io = InspectWriter::new(service_io, |data| count(&up, data));
    let is_websocket = request.headers().contains_key(headers::UPGRADE);
    let (head, body) = request.into_parts();
    if let Ok(send) = respond.send_response(opened(&head.headers), false) {
        let client_io = TunnelStream::new(send, body, Bytes::new());
        let gone = client_io.reset();
        let client_io: BoxIo = match is_websocket {
            // The client connected over WebSocket, so its bytes are framed as messages.
            true => Box::new(websocket::server(client_io).await.negotiated(&head.headers)),
            false => Box::new(client_io),
        };
        // Logged only at debug level: both peers have seen how the connection ended.
        let ended = copy_bidirectional(client_io, service_io, gone, false).await;
        debug!(endpoint = %service.endpoint, ?ended, "connection ended");
    }
    counted.done(StatusCode::OK);
    if !log.config.disable {
        access_line!(
            log.config.level.as_str(), endpoint = %service.endpoint, request_id, trace_id,
            bytes_in = log.show(Field::BytesIn, || up.load(Relaxed)),
            bytes_out = log.show(Field::BytesOut, || down.load(Relaxed)),
            duration_ms = log.show(Field::DurationMs, || ms(started.elapsed())),
            connect_ms = log.show(Field::ConnectMs, || connect::waited().map(ms)).flatten(),
            "connection closed"
        );
    }
}

/// Builds the response that opens the connection. Accepts the half-close WebSocket subprotocol if the client offered
/// it.
fn opened(request_headers: &HeaderMap) -> Response<()> {
    let mut response = Response::new(());
    if lists(request_headers, SEC_WEBSOCKET_PROTOCOL, WS_TCP_PROTOCOL) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(WS_TCP_PROTOCOL));
    }
    response
}

/// The client address reported by the node. The port is 0 if the client came through a proxy.
fn client(headers: &HeaderMap) -> Option<SocketAddr> {
    let named = headers.get(headers::REAL_IP)?.to_str().ok()?;
    named.parse().or_else(|_| named.parse().map(|ip: IpAddr| SocketAddr::new(ip, 0))).ok()
}
