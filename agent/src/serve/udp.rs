//! Proxying of one UDP flow from the node to the service.

use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{Request, Response, StatusCode};
use piko_service::client::error::{AgentFailure, ReplyHeaders, classify_connect, reply};
use piko_service::io::dns;
use piko_service::relay::exchange::count;
use piko_telemetry::access_line;
use piko_telemetry::access_log::{Field, ms};
use piko_tunnel::stream::byte_stream::TunnelStream;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::headers;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

use super::http::CLIENT_GONE;
use crate::config::Address;
use crate::datagram;
use crate::service::Service;

/// Relays datagrams through a socket of the flow's own, until the stream ends or `stop` is canceled. Idle flows are
/// ended by the side that faces the client.
pub(crate) async fn serve(
    request: Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    (service, address): (&Service, &Address),
    stop: CancellationToken,
) {
    let started = Instant::now();
    let counted = service.count(request.method());
    let connected = tokio::select! {
        connected = connect(address) => connected,
        _ = poll_fn(|cx| respond.poll_reset(cx)) => return counted.done(CLIENT_GONE),
    };
    let (head, body) = request.into_parts();
    let request_id = head.headers.get(headers::REQUEST_ID);
    let socket = match connected {
        Ok(socket) => socket,
        Err(failure) => {
            service.log_failure(failure, &service.addr);
            let reply_headers = ReplyHeaders { grpc_content_type: None, request_id };
            return counted.done(reply(&mut respond, &head.method, reply_headers, failure));
        }
    };

    let up = AtomicU64::new(0);
    let down = AtomicU64::new(0);
    if let Ok(send) = respond.send_response(Response::new(()), false) {
        let (mut reader, mut writer) = tokio::io::split(TunnelStream::new(send, body, Bytes::new()));
        tokio::select! {
            () = to_service(&mut reader, &socket, service, &up) => {}
            () = to_client(&socket, &mut writer, service, &down) => {}
            () = stop.cancelled() => {}
        }
        // Fails if the stream was reset.
        let _ = writer.shutdown().await;
    }
    counted.done(StatusCode::OK);

    let log = &service.access_log;
    if !log.config.disable {
        let request_id = request_id.and_then(|id| id.to_str().ok());
        let request_id = log.show(Field::RequestId, || request_id.map(str::to_owned)).flatten();
        access_line!(
            log.config.level.as_str(), endpoint = %service.endpoint, request_id,
            bytes_in = log.show(Field::BytesIn, || up.load(Relaxed)),
            bytes_out = log.show(Field::BytesOut, || down.load(Relaxed)),
            duration_ms = log.show(Field::DurationMs, || ms(started.elapsed())),
            "flow closed"
        );
    }
}

/// Opens a connected socket, which receives only from the service.
async fn connect(address: &Address) -> Result<UdpSocket, AgentFailure> {
    let Address::Tcp { host, port } = address else { return Err(AgentFailure::NoRoute) };
    let mut addrs = dns::lookup(host, *port).await.map_err(|_| AgentFailure::Dns)?;
    // No handshake tells which address the service listens on, and IPv4 is the more likely.
    addrs.sort_by_key(SocketAddr::is_ipv6);
    let mut failure = AgentFailure::Dns;
    for addr in addrs {
        match connect_to(addr).await {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = classify_connect(&error),
        }
    }
    Err(failure)
}

async fn connect_to(addr: SocketAddr) -> io::Result<UdpSocket> {
    let local = match addr {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = UdpSocket::bind(local).await?;
    socket.connect(addr).await?;
    Ok(socket)
}

/// Sends the stream's datagrams to the service until the stream ends.
async fn to_service(
    stream: &mut (impl AsyncRead + Unpin),
    socket: &UdpSocket,
    service: &Service,
    bytes: &AtomicU64,
) {
    while let Ok(payload) = datagram::read(stream).await {
        count(bytes, &payload);
        if let Err(error) = socket.send(&payload).await {
            report(&error, service);
            // The error may be the ICMP response to an earlier datagram. If it is not, this one is dropped.
            let _ = socket.send(&payload).await;
        }
    }
}

/// Writes the service's datagrams to the stream until that fails. While the stream is full, the socket is not read, so
/// the kernel drops what exceeds its receive buffer.
async fn to_client(
    socket: &UdpSocket,
    stream: &mut (impl AsyncWrite + Unpin),
    service: &Service,
    bytes: &AtomicU64,
) {
    loop {
        match datagram::receive_framed(socket).await {
            Ok((frame, _)) => {
                count(bytes, &frame[datagram::PREFIX..]);
                if stream.write_all(&frame).await.is_err() || stream.flush().await.is_err() {
                    return;
                }
            }
            Err(error) => report(&error, service),
        }
    }
}

/// Logs an ICMP port unreachable. The flow continues, since the service may be restarting.
fn report(error: &io::Error, service: &Service) {
    if error.kind() == io::ErrorKind::ConnectionRefused {
        service.log_failure(AgentFailure::Refused, &service.addr);
    }
}
