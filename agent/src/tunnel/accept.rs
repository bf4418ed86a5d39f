//! The streams that nodes open to an agent: each is served in a task of its own.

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
use piko_wire::{grpc, headers};
use tokio::sync::Notify;
use tokio_util::task::TaskTracker;

use super::rate::RateDetector;
use crate::client::connect;
use crate::client::error::{Failure, reply};
use crate::inspect::reading;
use crate::inspect::ring::Ring;
use crate::limits::MAX_ACTIVE_STREAMS;
use crate::serve;
use crate::service::{Service, Services, Target};

/// Bytes of the future that serves one stream, which is allocated and moved for each. Large are those that dial, upgrade
/// or wrap another by value: they are boxed, or pinned before they are wrapped.
const MAX_FUTURE: usize = 8 << 10;

/// The streams of an agent, over all its tunnels.
#[derive(Clone)]
pub(crate) struct Streams {
    /// One task for each stream that is being served.
    pub(crate) tasks: TaskTracker,
    /// Told when there are so many that more lanes are worth their cost.
    pub(crate) busy: Arc<Notify>,
    rate: Arc<RateDetector>,
    /// The requests that nodes may ask for, where they may.
    recordings: Option<Arc<Ring>>,
    /// The node of this tunnel has decided which requests are traced.
    traced_by_nodes: bool,
}

impl Streams {
    pub(crate) fn new(recordings: Option<Arc<Ring>>) -> Streams {
        let rate = Arc::new(RateDetector::new(Instant::now()));
        Streams { tasks: TaskTracker::new(), busy: Arc::default(), rate, recordings, traced_by_nodes: false }
    }

    /// Those of one tunnel.
    pub(crate) fn of_tunnel(self, traced_by_nodes: bool) -> Streams {
        Streams { traced_by_nodes, ..self }
    }

    fn spawn(&self, serving: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(serving);
        // Few clients that ask again and again have few in flight, and wait for another thread of the node each time.
        if self.rate.count(Instant::now) || self.tasks.len() > BUSY {
            self.busy.notify_one();
        }
    }
}

/// Serves one stream in a task that `streams` counts.
pub(crate) fn spawn(incoming: Incoming, services: &Services, streams: &Streams) {
    let Incoming { request, mut respond } = incoming;
    let endpoint = request.headers().get(headers::LISTENER).and_then(|value| value.to_str().ok());
    let Some(service) = endpoint.and_then(|endpoint| services.get(endpoint)).cloned() else {
        if let (Some(ring), Some(query)) = (&streams.recordings, reading::question(&request)) {
            return streams.spawn(reading::tell(query, ring.clone(), respond));
        }
        // Nothing was done with it: the node may send it elsewhere.
        respond.send_reset(Reason::REFUSED_STREAM);
        return;
    };
    // Refused as well, and not answered: another agent may have room.
    if streams.tasks.len() >= MAX_ACTIVE_STREAMS {
        respond.send_reset(Reason::REFUSED_STREAM);
        return;
    }
    let traced_by_nodes = streams.traced_by_nodes;
    // Boxed: a task's future is moved several times before it runs and once after.
    let serving = boxed(|| async move {
        let connect = request.method() == Method::CONNECT;
        match &service.target {
            Target::Tcp(addr) if connect => serve::tcp::serve(request, respond, &service, addr).await,
            Target::Http(pool) if !connect => {
                serve::http::serve(request, respond, &service, pool, traced_by_nodes).await;
            }
            // Bytes to an HTTP service would pass the rules for requests by; the node refuses both, too.
            Target::Http(_) => refuse(&request, respond, &service, Failure::NotTcp),
            Target::Tcp(_) => refuse(&request, respond, &service, Failure::NotHttp),
        }
    });
    debug_assert!(size_of_val(&*serving) <= MAX_FUTURE, "{} bytes", size_of_val(&*serving));
    streams.spawn(connect::timed(serving));
}

/// Answers a stream that the listener's protocol does not serve.
fn refuse(
    request: &Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    service: &Service,
    failure: Failure,
) {
    let counted = service.metrics.begin(service.endpoint.as_str(), request.method());
    let about = (grpc::content_type(request.headers()), request.headers().get(headers::REQUEST_ID));
    counted.done(reply(&mut respond, request.method(), about, failure));
}
