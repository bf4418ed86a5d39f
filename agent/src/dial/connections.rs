//! The agent's connections to nodes: their limit, and which one gives way when a new tunnel needs its place.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use piko_tunnel::liveness::delivery::Delivery;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::state::{CloseReason, Link, Role};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of connections that an agent parks at once, and so the imbalance between nodes that a search
/// overcomes.
pub(super) const MAX_PARKED: usize = 16;

/// How long the backlog of a resumed tunnel may put off an eviction.
const MAX_CATCH_UP: Duration = Duration::from_secs(3);

/// A permit that counts one connection against `connect.max_connections`. A session keeps its permit while it has no
/// connection.
pub(crate) type Permit = OwnedSemaphorePermit;

/// The tunnels and lanes of an agent, and the permits that limit their number.
pub(crate) struct Connections {
    permits: Arc<Semaphore>,
    parked: Arc<Semaphore>,
    /// The largest number of connections that were known to work at once.
    peak: AtomicUsize,
    /// The tunnels and lanes, oldest first.
    sessions: Mutex<Vec<Weak<Session>>>,
}

/// A tunnel or lane, for as long as it is open.
pub(crate) struct Session {
    pub(crate) line: Arc<Line>,
    /// For a lane, the line of its tunnel.
    pub(crate) tunnel: Option<Arc<Line>>,
    /// A function that returns the bytes that streams have read so far, or `None` while no stream is open.
    pub(crate) bytes_read: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    pub(crate) delivery: Delivery,
    pub(crate) _permit: Permit,
}

impl Session {
    fn has_streams(&self) -> bool {
        (self.bytes_read)().is_some()
    }

    /// Whether `line` is the session's own, or that of its tunnel.
    pub(crate) fn is_part_of(&self, line: &Arc<Line>) -> bool {
        self.tunnel.iter().chain([&self.line]).any(|own| Arc::ptr_eq(own, line))
    }

    /// Whether the session is a tunnel that serves again as soon as its backlog has passed, which makes a new one
    /// needless.
    fn is_about_to_serve(&self) -> bool {
        self.tunnel.is_none()
            && self.line.role() < Role::Retired
            && matches!(self.line.link(), Link::Unproven { since } if since.elapsed() < MAX_CATCH_UP)
            && !self.line.is_silent()
    }

    /// Whether the session has a working connection that is kept only for the streams from before an outage or a drain.
    pub(crate) fn is_leftover(&self) -> bool {
        let tunnel = self.tunnel.as_ref().unwrap_or(&self.line);
        let is_kept = tunnel.role() >= Role::Retired || tunnel.link().is_down() || self.line.has_resumed();
        is_kept && self.line.link().is_up()
    }
}

impl Connections {
    pub(super) fn new(max: Option<usize>) -> Connections {
        let max = max.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Connections {
            permits: Arc::new(Semaphore::new(max)),
            parked: Arc::new(Semaphore::new(MAX_PARKED)),
            peak: AtomicUsize::new(0),
            sessions: Mutex::default(),
        }
    }

    /// Waits for a tunnel's permit. Meanwhile nothing else gets one.
    pub(crate) async fn acquire(&self) -> Permit {
        self.permits.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Returns a permit, if one is free, for a connection that is soon closed again.
    pub(crate) fn spare(&self) -> Option<Permit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Returns the two permits that a parked connection needs, if both are free.
    pub(super) fn for_parking(&self) -> Option<[Permit; 2]> {
        Some([self.parked.clone().try_acquire_owned().ok()?, self.spare()?])
    }

    /// Returns a permit for a lane. A lane never takes the last permit, which the next tunnel needs.
    pub(crate) fn for_lane(&self) -> Option<Permit> {
        self.permits.clone().try_acquire_many_owned(2).ok()?.split(1)
    }

    pub(crate) fn add(&self, session: Session) -> Arc<Session> {
        let session = Arc::new(session);
        let mut sessions = self.sessions.lock();
        sessions.retain(|other| other.strong_count() > 0);
        sessions.push(Arc::downgrade(&session));
        session
    }

    fn open(&self) -> Vec<Arc<Session>> {
        self.sessions
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|session| !session.line.link().is_closed())
            .collect()
    }

    fn working(&self) -> impl Iterator<Item = Arc<Session>> {
        self.open().into_iter().filter(|session| session.line.link().is_up())
    }

    /// Records that a further connection has reached a node. It may have taken the place of a silent one.
    pub(super) fn reached(&self) {
        let responsive = self.working().filter(|session| !session.line.is_silent()).count();
        self.peak.fetch_max(responsive + 1, Relaxed);
    }

    /// Whether the agent has never had more connections than now. If it has had more, their number cannot be the cause
    /// of a refusal.
    pub(crate) fn is_at_peak(&self) -> bool {
        self.working().count() >= self.peak.load(Relaxed)
    }

    pub(crate) fn any(&self, is_wanted: impl Fn(&Session) -> bool) -> bool {
        self.open().iter().any(|session| is_wanted(session))
    }

    /// Closes one of the candidates: a lane before a tunnel, an idle one before a busy one, one that is down
    /// before one that works, and otherwise the oldest.
    pub(crate) fn evict(&self, is_candidate: impl Fn(&Session) -> bool) {
        if self.any(Session::is_about_to_serve) {
            return;
        }
        let candidates = self.open().into_iter().filter(|session| is_candidate(session));
        let victim = candidates.min_by_key(|session| {
            (
                session.tunnel.is_none(),
                session.has_streams(),
                session.delivery.is_pending(),
                session.line.link().is_up(),
            )
        });
        let Some(session) = victim else { return };

        let kind = if session.tunnel.is_some() { "lane" } else { "tunnel" };
        tracing::warn!(
            has_streams = session.has_streams(),
            delivery_pending = session.delivery.is_pending(),
            "connection limit reached: closing an old {kind} for a new tunnel"
        );
        session.line.close(CloseReason::ConnectionLimit);
    }

    /// Closes a tunnel together with its lanes.
    pub(crate) fn abort(&self, tunnel: &Arc<Line>, reason: CloseReason) {
        let bundle = self
            .open()
            .into_iter()
            .filter(|session| Arc::ptr_eq(session.tunnel.as_ref().unwrap_or(&session.line), tunnel));
        for session in bundle {
            session.line.close(reason);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_tunnel::liveness::lifecycle::Event;
    use piko_tunnel::session::agent::AgentSession;
    use piko_tunnel::session::node;
    use piko_tunnel::{Settings, TunnelConfig};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn eviction_prefers_a_tunnel_that_is_down_and_then_one_with_nothing_in_transit() {
        let connections = Connections::new(Some(3));
        let settings = Settings::from(&TunnelConfig::default());
        let open = async || {
            let (near, far) = tokio::io::duplex(1 << 16);
            let agent = async {
                let (mut session, control) = AgentSession::handshake(near, &settings).await.unwrap();
                let handles = (session.line().clone(), session.delivery());
                tokio::spawn(async move {
                    while let Some(Ok(_)) = session.accept().await {}
                    drop(control);
                });
                handles
            };
            let ((line, delivery), node) = tokio::join!(agent, node::handshake(far, &settings));
            let (opener, driver, control) = node.unwrap();
            tokio::spawn(async move { (driver.run().await, control) });
            let bytes_read = Box::new(|| None);
            let _permit = connections.acquire().await;
            (connections.add(Session { line, tunnel: None, bytes_read, delivery, _permit }), opener)
        };
        let tunnels = [open().await, open().await, open().await];
        let request = http::Request::get("http://service/").body(()).unwrap();
        let (response, _) = tunnels[0].1.ready().await.unwrap().send_request(request, true).unwrap();
        assert!(response.await.is_err(), "the agent resets every stream");
        tunnels[2].0.line.send(Event::ConnectionLost(Duration::from_secs(60)));
        for closed in [[false, false, true], [false, true, true]] {
            connections.evict(|_| true);
            assert_eq!(tunnels.each_ref().map(|(session, _)| session.line.link().is_closed()), closed);
        }
    }
}
