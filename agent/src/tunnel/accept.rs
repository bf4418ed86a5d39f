//! Dispatch of the streams that nodes open. Each is served in its own task.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{Method, Request};
use piko_service::client::connect;
use piko_service::client::error::{AgentFailure, ReplyHeaders, reply_with};
use piko_service::limits::MAX_ACTIVE_STREAMS;
use piko_service::relay::tcp::is_udp_flow;
use piko_tunnel::boxed::boxed;
use piko_tunnel::limits::BUSY;
use piko_tunnel::session::agent::{Incoming, Siblings};
use piko_tunnel::stream::receive::Receiver;
use piko_wire::failure::Row;
use piko_wire::{DestinationAddr, Protocol, grpc, headers};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::rate::RateDetector;
use super::services::Services;
use crate::config::Address;
use crate::inspect::query;
use crate::recording::ring::Ring;
use crate::serve;
use crate::serve::http::Backend;
use crate::serve::tcp::TcpTarget;
use crate::service::{Service, Target};
use crate::shutdown::Shutdown;

/// The size budget, in bytes, for the future that serves a stream, which is allocated and moved per stream. To stay
/// within it, box futures that connect or upgrade, and pin futures before wrapping them.
const MAX_FUTURE: usize = 8 << 10;

/// The agent's active streams, across all tunnels.
#[derive(Clone)]
pub(crate) struct Streams {
    /// The tasks of the active streams, one for each.
    pub(crate) tasks: TaskTracker,
    /// The streams of one tunnel and its lanes. The tracker is closed, so that it can be awaited.
    pub(super) open: TaskTracker,
    /// This is notified when the load justifies another lane.
    pub(crate) busy: Arc<Notify>,
    /// This is canceled when the tunnel drains or the agent shuts down. It ends the UDP flows, which have no end to
    /// wait for.
    pub(crate) end_flows: CancellationToken,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(super) siblings: Siblings,
    rate: Arc<RateDetector>,
    /// The inspector's recordings, if nodes may query them.
    recordings: Option<Arc<Ring>>,
    /// Whether this tunnel's node makes the trace sampling decision.
    traced_by_nodes: bool,
}

impl Streams {
    pub(crate) fn new(recordings: Option<Arc<Ring>>) -> Streams {
        let rate = Arc::new(RateDetector::new(Instant::now()));
        Streams {
            tasks: TaskTracker::new(),
            open: TaskTracker::new(),
            busy: Arc::default(),
            end_flows: CancellationToken::new(),
            shutdown: Arc::default(),
            siblings: Siblings::default(),
            rate,
            recordings,
            traced_by_nodes: false,
        }
    }

    /// Returns the handle for one tunnel.
    pub(crate) fn of_tunnel(self, traced_by_nodes: bool) -> Streams {
        let open = TaskTracker::new();
        open.close();
        Streams { traced_by_nodes, open, ..self.of_lane() }
    }

    /// Returns the handle for a lane of this tunnel.
    pub(super) fn of_lane(self) -> Streams {
        Streams { end_flows: self.end_flows.child_token(), ..self }
    }

    fn spawn(&self, serving: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.open.track_future(serving));
        // Check the rate too: a few sequential clients have little in flight, but each request waits for another node
        // thread.
        if self.rate.count(Instant::now) || self.tasks.len() > BUSY {
            self.busy.notify_one();
        }
    }
}

/// Serves one stream in a task tracked by `streams`.
pub(crate) fn spawn(incoming: Incoming, services: &Services, streams: &Streams) {
    let endpoint = incoming.request.headers().get(headers::LISTENER).and_then(|value| value.to_str().ok());
    let tag = || headers::tagged_listener(incoming.request.headers());
    let silence_end = || incoming.request.body().windows().line().silence_end();
    if let Some(service) = endpoint.and_then(|endpoint| services.get(endpoint, tag, silence_end)) {
        return spawn_for(incoming, service, streams);
    }
    match (&streams.recordings, query::parse_query(&incoming.request)) {
        (Some(ring), Some(query)) => streams.spawn(query::respond(query, ring.clone(), incoming.respond)),
        _ => refuse_stream(incoming.respond),
    }
}

/// Resets a stream that was not processed, so that the node may retry it elsewhere.
fn refuse_stream(mut respond: SendResponse<Bytes>) {
    respond.send_reset(Reason::REFUSED_STREAM);
}

/// Serves a stream whose service has been found, in a task tracked by `streams`.
fn spawn_for(Incoming { request, respond }: Incoming, service: Arc<Service>, streams: &Streams) {
    // Refuse rather than respond, since another agent may have capacity.
    if streams.tasks.len() >= MAX_ACTIVE_STREAMS {
        return refuse_stream(respond);
    }

    let traced_by_nodes = streams.traced_by_nodes;
    let end_flows = service.udp.then(|| streams.end_flows.clone());
    let shutdown = (!service.udp).then(|| streams.shutdown.clone());
    // The future is boxed because a task's future is moved several times before it runs, and once after.
    let serving = boxed(|| async move {
        let connect = request.method() == Method::CONNECT;
        let client_pool;
        let backend = match &service.target {
            _ if service.is_closed => return refuse(&request, respond, &service, AgentFailure::NoBackend),
            Target::Http(pool) if !connect => Backend::Pool(pool),
            Target::HttpReplicas(pools) if !connect => Backend::Pool(pools.next()),
            Target::HttpVirtual(pool) if !connect => {
                client_pool = pool.get();
                Backend::Pool(&client_pool)
            }
            Target::Handler(handler) if !connect => Backend::Handler(handler),
            Target::HttpStreams(pools) if !connect => {
                client_pool = pools.get(request.headers());
                Backend::Pool(&client_pool)
            }
            Target::HttpPorts(ports) if !connect => {
                match ports.get(DestinationAddr::of(request.headers()).as_ref()) {
                    Ok(pool) => {
                        client_pool = pool;
                        Backend::Pool(&client_pool)
                    }
                    Err(failure) => Backend::Refused(failure),
                }
            }
            _ if connect => return boxed(|| serve_connect(request, respond, &service, end_flows)).await,
            _ => return refuse(&request, respond, &service, AgentFailure::NotHttp),
        };
        serve::http::serve(request, respond, &service, backend, traced_by_nodes).await;
    });

    debug_assert!(size_of_val(&*serving) <= MAX_FUTURE, "{} bytes", size_of_val(&*serving));
    streams.spawn(connect::timed(async move {
        match shutdown {
            Some(shutdown) => shutdown.streams.track(serving).await.unwrap_or_default(),
            None => serving.await,
        }
    }));
}

/// Serves a TCP connection or a UDP flow. `end_flows` is set for a UDP listener.
async fn serve_connect(
    request: Request<Receiver>,
    respond: SendResponse<Bytes>,
    service: &Service,
    end_flows: Option<CancellationToken>,
) {
    let named;
    let destination = match (&service.target, end_flows, is_udp_flow(&request)) {
        (Target::Tcp(address), None, false) => TcpTarget::Socket(address),
        (Target::TcpReplicas(replicas), None, false) => TcpTarget::Replica(replicas.next()),
        (Target::TcpDestinations(all), None, false) => {
            named = DestinationAddr::of(request.headers());
            match &named {
                Some(named) => TcpTarget::Named(all, named),
                None => return refuse(&request, respond, service, AgentFailure::InvalidDestination),
            }
        }
        (Target::TcpStreams(connect), None, false) => TcpTarget::Custom(connect),
        (Target::Tcp(address), Some(stop), true) => {
            return serve_flow(request, respond, service, (address, &service.addr), stop).await;
        }
        (Target::UdpReplicas(replicas), Some(stop), true) => {
            let address = replicas.next();
            return serve_flow(request, respond, service, (address, &address.to_string()), stop).await;
        }
        // Raw bytes to an HTTP service would bypass the request rules. The node rejects these mismatches too.
        _ => return refuse(&request, respond, service, AgentFailure::NotTcp),
    };
    serve::tcp::serve(request, respond, service, destination).await;
}

/// Serves a UDP flow for as long as the listener has `address`, which its scope lists as `name`.
async fn serve_flow(
    request: Request<Receiver>,
    respond: SendResponse<Bytes>,
    service: &Service,
    (address, name): (&Address, &str),
    stop: CancellationToken,
) {
    // A flow has no end to wait for, and its client's next datagram opens another.
    let stop = stop.child_token();
    let drain = async {
        service.drain.started(|scope| scope.has_addr(name)).await;
        stop.cancel();
        std::future::pending().await
    };
    let flow = Box::pin(serve::udp::serve(request, respond, (service, address), stop.clone()));
    tokio::select! { () = flow => {} () = drain => {} }
}

/// Responds with an error to a stream that does not match the listener's protocol, or whose listener is closed.
fn refuse(
    request: &Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    service: &Service,
    failure: AgentFailure,
) {
    let counted = service.count(request.method());
    let reply_headers = ReplyHeaders {
        grpc_content_type: grpc::content_type(request.headers()),
        request_id: request.headers().get(headers::REQUEST_ID),
    };
    let row = failure.row();
    let message = match (service.target.protocol(), failure) {
        (_, AgentFailure::NoBackend) => "endpoint is closed; the agent's log has the reason",
        (Protocol::Tcp, _) if service.udp => "endpoint serves only UDP datagrams",
        (Protocol::Tcp, AgentFailure::NotTcp) => "endpoint serves TCP connections, not UDP datagrams",
        _ => row.message,
    };
    counted.done(reply_with(&mut respond, request.method(), reply_headers, Row { message, ..row }));
}
