//! The record of one tunnel, with its lanes.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::state::{CloseReason, Role};
use piko_tunnel::resume::ResumeHandle;

use crate::route::target::Target;
use crate::upstream::agent::Agent;

/// The secret of a connection's ticket, and the stream that it resumes.
pub(crate) type Resumption = ([u8; 16], ResumeHandle);

/// One tunnel, as the tasks that route to it, drain it or resume it share it.
pub(crate) struct Tunnel {
    pub(crate) agent: Arc<Agent>,
    pub(crate) target: Arc<Target>,
    listeners: AtomicUsize,
    /// The tunnel's own connection, and its lanes, which may outlive it. The list is empty for a Go agent.
    pub(crate) connections: Mutex<Vec<Arc<Connection>>>,
}

/// A tunnel's own connection, or one of its lanes.
pub(crate) struct Connection {
    pub(crate) line: Arc<Line>,
    /// The agent's address at its first handshake.
    pub(crate) from: IpAddr,
    pub(crate) resumption: Option<Resumption>,
}

impl Connection {
    pub(crate) fn handle(&self) -> Option<&ResumeHandle> {
        self.resumption.as_ref().map(|(_, handle)| handle)
    }
}

impl Tunnel {
    pub(crate) fn new(agent: Arc<Agent>, target: Arc<Target>) -> Tunnel {
        Tunnel { agent, target, listeners: AtomicUsize::new(0), connections: Mutex::default() }
    }

    /// Returns the state of the tunnel's own connection, which has its link and role.
    pub(crate) fn line(&self) -> &Line {
        self.target.line()
    }

    pub(crate) fn listeners(&self) -> usize {
        self.listeners.load(Relaxed)
    }

    pub(crate) fn set_listeners(&self, count: usize) {
        self.listeners.store(count, Relaxed);
    }

    /// Returns whether no stream is open, and the last bytes of all ended streams have been delivered.
    pub(crate) fn is_idle(&self) -> bool {
        self.target.inflight() == 0
            && !self.connections.lock().iter().any(|connection| connection.line.has_undelivered())
    }

    /// Returns whether the registry has no upstreams for the tunnel, although it is suspended or still has streams.
    pub(crate) fn is_unrouted(&self) -> bool {
        if self.line().is_suspended() {
            return true;
        }
        self.listeners() == 0 && self.target.inflight() > 0 && !self.connections.lock().is_empty()
    }

    /// Drains the tunnel, or closes it if it is suspended.
    pub(crate) fn kick(&self) {
        if self.line().is_suspended() {
            self.abort(CloseReason::Kicked)
        } else {
            self.line().advance(Role::Leaving)
        }
    }

    /// Closes the tunnel and its lanes at once, instead of letting their streams finish.
    pub(crate) fn abort(&self, reason: CloseReason) {
        self.line().close(reason);
        for connection in self.connections.lock().iter() {
            connection.line.close(reason);
        }
    }
}
