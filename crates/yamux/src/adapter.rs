//! The relay of a tunnel's streams to the connections of a Go agent.

use std::sync::Arc;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{Method, Request};
use piko_service::client::connect::Connect;
use piko_service::client::error::{AgentFailure, NoResponse, ReplyHeaders, classify_connect, reply};
use piko_service::client::pool::{IdleLimits, Pool};
use piko_service::client::request::{ServiceRequest, StreamState};
use piko_service::limits::{CONNECT_TIMEOUT, MAX_ACTIVE_STREAMS};
use piko_service::relay::{RequestContext, plain, tcp, upgrade};
use piko_tunnel::Windows;
use piko_tunnel::boxed::boxed;
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{EndpointId, grpc, headers};
use tokio_util::task::TaskTracker;

use crate::in_flight::InFlight;

/// The server for the streams of one endpoint. It has no metrics, access log or response timeout, since the node has
/// its own, and leaves `Host` and all other end-to-end headers unchanged.
pub(crate) struct Adapter {
    endpoint: EndpointId,
    connect: Connect,
    pub(crate) pool: Pool,
    streams: TaskTracker,
    in_flight: InFlight,
}

impl Adapter {
    /// Creates an adapter without connecting.
    pub(crate) fn new(endpoint: EndpointId, connect: Connect, in_flight: InFlight) -> Arc<Adapter> {
        let pool = Pool::custom(connect.clone(), IdleLimits::default(), 1);
        Arc::new(Adapter { endpoint, connect, pool, streams: TaskTracker::new(), in_flight })
    }

    /// Serves a stream in its own task: CONNECT as a TCP connection, and any other method as HTTP/1.1. Refuses streams
    /// that are not for a listener, such as inspector queries.
    pub(crate) fn spawn(self: &Arc<Self>, Incoming { request, mut respond }: Incoming) {
        if !request.headers().contains_key(headers::LISTENER) || self.streams.len() >= MAX_ACTIVE_STREAMS {
            return respond.send_reset(Reason::REFUSED_STREAM);
        }
        let adapter = self.clone();
        let request_guard = self.in_flight.enter();
        self.streams.spawn(boxed(|| async move {
            let _request_guard = request_guard;
            let method = request.method().clone();
            let grpc = grpc::content_type(request.headers()).cloned();
            let request_id = request.headers().get(headers::REQUEST_ID).cloned();
            let served = match method == Method::CONNECT {
                true => boxed(|| adapter.serve_tcp(request, &mut respond)).await,
                false => adapter.serve_http(request, &mut respond).await,
            };
            match served {
                Ok(()) | Err(NoResponse::ClientGone) => {}
                // The agent has received nothing, so the node may retry.
                Err(NoResponse::Failed(AgentFailure::Refused)) => respond.send_reset(Reason::REFUSED_STREAM),
                Err(NoResponse::Failed(failure)) => {
                    let reply_headers =
                        ReplyHeaders { grpc_content_type: grpc.as_ref(), request_id: request_id.as_ref() };
                    reply(&mut respond, &method, reply_headers, failure);
                }
            }
        }));
    }

    async fn serve_http(
        &self,
        request: Request<Receiver>,
        respond: &mut SendResponse<Bytes>,
    ) -> Result<(), NoResponse> {
        let (parts, stream) = request.into_parts();
        let mut head = Box::new(ServiceRequest::parse(parts, StreamState::of(&stream))?);
        // On a persistent connection, Go's HTTP server discards and closes the request body when the response starts.
        // A handler then loses the rest, and the agent's reverse proxy may abort the response.
        head.close_if_has_body();
        let ctx = Unobserved { endpoint: &self.endpoint, windows: stream.windows().clone() };
        match head.upgrade {
            None => plain::serve(head, stream, respond, ctx, &self.pool).await.map(drop),
            Some(_) => boxed(|| upgrade::serve(head, stream, respond, ctx, &self.pool)).await.map(drop),
        }
    }

    async fn serve_tcp(
        &self,
        request: Request<Receiver>,
        respond: &mut SendResponse<Bytes>,
    ) -> Result<(), NoResponse> {
        if tcp::is_udp_flow(&request) {
            return Err(AgentFailure::NotTcp.into());
        }
        let connecting = async { (self.connect)().await.map_err(|e| classify_connect(&e)) };
        let service_io = tcp::connect(connecting, CONNECT_TIMEOUT, respond).await?;
        tcp::copy(request, respond, service_io, &self.endpoint, std::future::pending()).await;
        Ok(())
    }
}

/// A request's context that records nothing.
struct Unobserved<'a> {
    endpoint: &'a EndpointId,
    windows: Arc<Windows>,
}

impl RequestContext for Unobserved<'_> {
    fn endpoint(&self) -> &EndpointId {
        self.endpoint
    }

    fn windows(&self) -> &Arc<Windows> {
        &self.windows
    }
}
