//! Proxying of one TCP connection from the node to the service.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{HeaderMap, Request, StatusCode};
use piko_service::client::connect::{self, ConnectFor};
use piko_service::client::destinations::Destinations;
use piko_service::client::error::{AgentFailure, NoResponse, ReplyHeaders, classify_connect, reply};
use piko_service::client::replicas::Replica;
use piko_service::limits::CONNECT_TIMEOUT;
use piko_service::relay::tcp;
use piko_telemetry::access_line;
use piko_telemetry::access_log::{Field, ms};
use piko_telemetry::traces::Context;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{DestinationAddr, headers};

use super::http::CLIENT_GONE;
use crate::config::Address;
use crate::service::Service;

/// Where a TCP connection goes.
#[derive(Clone, Copy)]
pub(crate) enum TcpTarget<'a> {
    Socket(&'a Address),
    Replica(&'a Replica),
    Custom(&'a ConnectFor),
    /// The address that the client named, if the listener allows it.
    Named(&'a Destinations, &'a DestinationAddr),
}

/// Connects to the service and copies in both directions.
pub(crate) async fn serve(
    request: Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    service: &Service,
    destination: TcpTarget<'_>,
) {
    let started = Instant::now();
    let counted = service.count(request.method());
    let limit = service.timeout.unwrap_or(CONNECT_TIMEOUT);
    let client = client(request.headers());

    let mut dialed = None;
    let connecting = async {
        match destination {
            TcpTarget::Socket(address) => connect::raw(address, service.proxy_protocol, client).await,
            TcpTarget::Replica(replica) => {
                connect::raw_replica(replica, service.proxy_protocol, client).await
            }
            TcpTarget::Custom(connect) => connect(client).await.map_err(|e| classify_connect(&e)),
            TcpTarget::Named(all, named) => {
                let (io, ip) = all.raw(named, service.proxy_protocol, client).await?;
                dialed = Some((named, ip));
                Ok(io)
            }
        }
    };
    let named = if let TcpTarget::Named(_, named) = destination { Some(named.to_string()) } else { None };
    let log = &service.access_log;
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let request_id = log.show(Field::RequestId, || header(headers::REQUEST_ID)).flatten();

    let service_io = match tcp::connect(connecting, limit, &mut respond).await {
        Ok(stream) => stream,
        Err(NoResponse::ClientGone) => return counted.done(CLIENT_GONE),
        Err(NoResponse::Failed(AgentFailure::Refused)) if matches!(destination, TcpTarget::Custom(_)) => {
            return respond.send_reset(Reason::REFUSED_STREAM);
        }
        Err(NoResponse::Failed(failure)) => {
            service.log_failure(failure, named.as_ref().unwrap_or(&service.addr));
            // The owner of the network must be able to see every address that was tried.
            if named.is_some() && !log.config.disable {
                access_line!(
                    log.config.level.as_str(), endpoint = %service.endpoint, destination = named, request_id,
                    error = failure.row().code, "connection failed"
                );
            }
            let request_id = request.headers().get(headers::REQUEST_ID);
            let reply_headers = ReplyHeaders { grpc_content_type: None, request_id };
            counted.done(reply(&mut respond, request.method(), reply_headers, failure));
            return;
        }
    };

    let trace_id =
        log.show(Field::TraceId, || Context::trace_id(request.headers()).map(str::to_owned)).flatten();
    if !log.config.disable {
        access_line!(
            log.config.level.as_str(), endpoint = %service.endpoint, destination = named, request_id, trace_id,
            "connection opened"
        );
    }

    let expired = service.drain.expired(|scope| match dialed {
        Some((named, ip)) => scope.has_destination(|list| list.permits(named, ip)),
        None => scope.has_addr(&service.addr),
    });
    let bytes = tcp::copy(request, &mut respond, service_io, &service.endpoint, expired).await;
    counted.done(StatusCode::OK);
    if !log.config.disable {
        access_line!(
            log.config.level.as_str(), endpoint = %service.endpoint, destination = named, request_id, trace_id,
            bytes_in = log.show(Field::BytesIn, || bytes.up),
            bytes_out = log.show(Field::BytesOut, || bytes.down),
            duration_ms = log.show(Field::DurationMs, || ms(started.elapsed())),
            connect_ms = log.show(Field::ConnectMs, || connect::waited().map(ms)).flatten(),
            "connection closed"
        );
    }
}

/// Returns the client address reported by the node. The port is 0 if the client came through a proxy.
fn client(headers: &HeaderMap) -> Option<SocketAddr> {
    let named = headers.get(headers::REAL_IP)?.to_str().ok()?;
    named.parse().or_else(|_| named.parse().map(|ip: IpAddr| SocketAddr::new(ip, 0))).ok()
}
