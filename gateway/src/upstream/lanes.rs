//! Bundles: one agent's tunnels to this node, with up to one lane per worker, and bulk lanes.
//!
//! A tunnel runs on one worker, but its clients are on all of them. A busy agent therefore opens extra tunnels (lanes)
//! under the first tunnel's bundle name. A worker with a lane sends its requests over it without waking another thread
//! or sharing a lock. All lanes together count as one upstream.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hex::FromHex;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use piko_tunnel::Settings;
use piko_tunnel::handshake::{BULK, BUNDLE};
use piko_tunnel::io::BoxIo;
use piko_tunnel::resume::ResumeHandle;
use piko_tunnel::session::node;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use super::traffic::Traffic;
use crate::metrics::Metrics;
use crate::route::lane;
use crate::route::target::Target;
use crate::runtime::workers;

/// An agent resumes a tunnel and reports it as suspended at the same time. The report may arrive this much later.
const STALE_REPORT: Duration = Duration::from_secs(2);

/// The bundles of all connected agents, by name.
#[derive(Default)]
pub(super) struct Bundles(Mutex<HashMap<BundleName, Bundle>>);

/// A lane's handle to its bundle.
#[derive(Clone)]
pub(super) struct Bundle {
    target: Weak<Target>,
    traffic: Arc<Traffic>,
    /// Closes the first tunnel.
    ended: CancellationToken,
    /// Cancelled when the lanes must not finish their streams: the node stops, or the token is revoked.
    aborted: CancellationToken,
    lanes: TaskTracker,
    /// The lane that holds this handle is for transfers.
    is_bulk: bool,
    resumed_at: Option<Instant>,
}

/// Keeps a bundle registered while it has a connection.
pub(super) struct Open<'a> {
    bundles: &'a Bundles,
    name: BundleName,
    /// Cancelled when the tunnel has to close: the node stops, or the agent has replaced it.
    pub(super) ended: CancellationToken,
}

/// The reason a lane is rejected. The agent retries or continues without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LaneRejection {
    /// No such bundle on this node: a load balancer picked another node, or the tunnel is gone.
    Unknown,
    /// The worker that accepted the connection already has a lane.
    Taken,
}

impl LaneRejection {
    pub(super) fn code(self) -> &'static str {
        match self {
            LaneRejection::Unknown => "unknown_bundle",
            LaneRejection::Taken => "lane_taken",
        }
    }
}

/// The name under which an agent adds lanes. It is a secret: anyone who knows it can receive that agent's requests.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct BundleName([u8; 16]);

impl BundleName {
    pub(super) fn random() -> BundleName {
        BundleName(rand::random())
    }

    /// Encodes the name as a hexadecimal header value.
    pub(super) fn write(self) -> HeaderValue {
        let mut value = HeaderValue::try_from(hex::encode(self.0)).expect("digits are valid in a header");
        value.set_sensitive(true);
        value
    }

    pub(super) fn parse(hex: impl AsRef<[u8]>) -> Option<BundleName> {
        FromHex::from_hex(hex).ok().map(BundleName)
    }
}

impl Bundles {
    /// Accepts lanes for `target` until the guard is dropped.
    pub(super) fn open(
        &self,
        name: BundleName,
        target: &Arc<Target>,
        traffic: &Arc<Traffic>,
        stop: &CancellationToken,
    ) -> Open<'_> {
        let aborted = stop.child_token();
        let ended = aborted.child_token();
        let bundle = Bundle {
            target: Arc::downgrade(target),
            traffic: traffic.clone(),
            ended: ended.clone(),
            aborted,
            lanes: TaskTracker::new(),
            is_bulk: false,
            resumed_at: None,
        };
        self.0.lock().insert(name, bundle);
        Open { bundles: self, name, ended }
    }

    pub(super) fn target(&self, name: BundleName) -> Option<Arc<Target>> {
        self.0.lock().get(&name)?.target.upgrade()
    }

    pub(super) fn mark_resumed(&self, name: BundleName) {
        if let Some(bundle) = self.0.lock().get_mut(&name) {
            bundle.resumed_at = Some(Instant::now());
        }
    }

    /// Suspends a tunnel on its agent's report. If it works after all, it is back within a round trip.
    pub(super) fn suspend(&self, name: BundleName) {
        let bundle = self.0.lock().get(&name).cloned();
        let bundle = bundle.filter(|bundle| bundle.resumed_at.is_none_or(|at| at.elapsed() > STALE_REPORT));
        if let Some(target) = bundle.and_then(|bundle| bundle.target.upgrade()) {
            target.line().send(piko_tunnel::liveness::lifecycle::Event::ReportedSuspended);
        }
    }

    /// Closes the tunnel and its lanes at once, instead of letting their streams finish.
    pub(super) fn abort(&self, name: BundleName) {
        if let Some(bundle) = self.0.lock().get(&name) {
            bundle.aborted.cancel();
        }
    }

    /// Closes the tunnel of a bundle, if it is still open.
    pub(super) fn close(&self, name: BundleName) {
        let Some(bundle) = self.0.lock().get(&name).cloned() else { return };
        if let Some(target) = bundle.target.upgrade() {
            target.set_leaving();
            info!(agent.id = target.kind().name(), "closing a tunnel that its agent has replaced");
        }
        bundle.ended.cancel();
    }

    /// Looks up the bundle named in a handshake. Returns `None` if the handshake is for a new tunnel instead of a lane.
    pub(super) fn requested(&self, headers: &HeaderMap) -> Option<Result<Bundle, LaneRejection>> {
        let name = BundleName::parse(headers.get(BUNDLE)?);
        let bundle = name.and_then(|name| self.0.lock().get(&name).cloned());
        let Some(bundle) = bundle else { return Some(Err(LaneRejection::Unknown)) };
        let target = bundle.target.upgrade().filter(|target| target.accepts());
        Some(match (target, workers::current()) {
            (Some(_), _) if headers.contains_key(BULK) => Ok(Bundle { is_bulk: true, ..bundle }),
            (Some(target), Some(worker)) if !target.has_lane(worker) => Ok(bundle),
            (Some(_), Some(_)) => Err(LaneRejection::Taken),
            _ => Err(LaneRejection::Unknown),
        })
    }
}

impl Open<'_> {
    /// Waits until the lanes have finished their streams.
    pub(super) async fn lanes_closed(&self) {
        let lanes =
            self.bundles.0.lock().get(&self.name).map(|bundle| bundle.lanes.clone()).unwrap_or_default();
        lanes.close();
        lanes.wait().await;
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.bundles.abort(self.name);
        self.bundles.0.lock().remove(&self.name);
    }
}

impl Bundle {
    /// Runs one lane from the handshake to its end.
    pub(super) async fn run(
        self,
        io: BoxIo,
        resume: Option<&ResumeHandle>,
        settings: &Settings,
        metrics: &Metrics,
        abort: &CancellationToken,
    ) {
        let handshake = node::handshake(io, settings);
        let (opener, driver, control) = match abort.run_until_cancelled(handshake).await {
            Some(Ok(parts)) => parts,
            Some(Err(error)) => return debug!(%error, "lane handshake failed"),
            None => return,
        };
        self.traffic.add(opener.windows());
        let lane = self.target.upgrade().and_then(|target| match self.is_bulk {
            true => target.add_bulk_lane(opener),
            false => target.add_lane(workers::current()?, opener),
        });
        // Another connection was first.
        let Some(lane) = lane else { return };
        let _open = (metrics.upstream.lane_opened(), self.lanes.token());
        lane::serve(lane, driver.resumable(resume).run(), control, &self.aborted).await;
    }
}
