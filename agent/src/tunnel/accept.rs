//! Dispatch of the streams that nodes open. Each is served in its own task.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{Method, Request};
use piko_tunnel::boxed::boxed;
use piko_tunnel::limits::BUSY;
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::failure::Row;
use piko_wire::{grpc, headers};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::rate::RateDetector;
use crate::client::connect;
use crate::client::error::{Failure, reply_with};
use crate::inspect::query;
use crate::inspect::ring::Ring;
use crate::limits::MAX_ACTIVE_STREAMS;
use crate::serve;
use crate::service::{Service, Services, Target};

/// Size budget, in bytes, for the future that serves a stream, which is allocated and moved per stream. To stay within
/// it, box futures that connect or upgrade, and pin futures before wrapping them.
const MAX_FUTURE: usize = 8 << 10;

/// The agent's active streams, across all tunnels.
#[derive(Clone)]
pub(crate) struct Streams {
    /// One task per active stream.
    pub(crate) tasks: TaskTracker,
    /// Notified when the load justifies another lane.
    pub(crate) busy: Arc<Notify>,
    /// Canceled at shutdown. A UDP flow has no end to wait for.
    pub(crate) end_flows: CancellationToken,
    rate: Arc<RateDetector>,
    /// The inspector's recordings, if nodes may query them.
    recordings: Option<Arc<Ring>>,
    /// This tunnel's node makes the trace sampling decision.
    traced_by_nodes: bool,
}

impl Streams {
    pub(crate) fn new(recordings: Option<Arc<Ring>>) -> Streams {
        let rate = Arc::new(RateDetector::new(Instant::now()));
        Streams {
            tasks: TaskTracker::new(),
            busy: Arc::default(),
            end_flows: CancellationToken::new(),
            rate,
            recordings,
            traced_by_nodes: false,
        }
    }

    /// Returns the handle for one tunnel.
    pub(crate) fn of_tunnel(self, traced_by_nodes: bool) -> Streams {
        Streams { traced_by_nodes, ..self }
    }

    fn spawn(&self, serving: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(serving);
        // Check the rate too: a few sequential clients have little in flight, but each request waits for another node
        // thread.
        if self.rate.count(Instant::now) || self.tasks.len() > BUSY {
            self.busy.notify_one();
        }
    }
}

/// Serves one stream in a task tracked by `streams`.
pub(crate) fn spawn(incoming: Incoming, services: &Services, streams: &Streams) {
    let Incoming { request, mut respond } = incoming;
    let endpoint = request.headers().get(headers::LISTENER).and_then(|value| value.to_str().ok());
    let Some(service) = endpoint.and_then(|endpoint| services.get(endpoint)).cloned() else {
        if let (Some(ring), Some(query)) = (&streams.recordings, query::parse_query(&request)) {
            return streams.spawn(query::respond(query, ring.clone(), respond));
        }
        // The stream was not processed, so the node may retry it elsewhere.
        respond.send_reset(Reason::REFUSED_STREAM);
        return;
    };
    // Refuse rather than respond, since another agent may have capacity.
    if streams.tasks.len() >= MAX_ACTIVE_STREAMS {
        respond.send_reset(Reason::REFUSED_STREAM);
        return;
    }
    let traced_by_nodes = streams.traced_by_nodes;
    let end_flows = service.udp.then(|| streams.end_flows.clone());
    // Boxed because a task's future is moved several times before it runs, and once after.
    let serving = boxed(|| async move {
        let connect = request.method() == Method::CONNECT;
        match &service.target {
            Target::Tcp(addr) if connect => match (end_flows, serve::udp::is_flow(&request)) {
                (None, false) => serve::tcp::serve(request, respond, &service, addr).await,
                (Some(stop), true) => {
                    Box::pin(serve::udp::serve(request, respond, (&*service, addr), stop)).await
                }
                (Some(_), false) | (None, true) => refuse(&request, respond, &service, Failure::NotTcp),
            },
            Target::Http(pool) if !connect => {
                serve::http::serve(request, respond, &service, pool, traced_by_nodes).await;
            }
            // Raw bytes to an HTTP service would bypass the request rules. The node rejects both mismatches too.
            Target::Http(_) => refuse(&request, respond, &service, Failure::NotTcp),
            Target::Tcp(_) => refuse(&request, respond, &service, Failure::NotHttp),
        }
    });
    debug_assert!(size_of_val(&*serving) <= MAX_FUTURE, "{} bytes", size_of_val(&*serving));
    streams.spawn(connect::timed(serving));
}

/// Responds with an error to a stream that does not match the listener's protocol.
fn refuse(
    request: &Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    service: &Service,
    failure: Failure,
) {
    let counted = service.metrics.begin(service.endpoint.as_str(), request.method());
    let about = (grpc::content_type(request.headers()), request.headers().get(headers::REQUEST_ID));
    let row = failure.row();
    let message = match (&service.target, failure) {
        (Target::Tcp(_), _) if service.udp => "endpoint serves only UDP datagrams",
        (Target::Tcp(_), Failure::NotTcp) => "endpoint serves TCP connections, not UDP datagrams",
        _ => row.message,
    };
    counted.done(reply_with(&mut respond, request.method(), about, Row { message, ..row }));
}
