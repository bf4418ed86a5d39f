//! A worker's connection handler, which dispatches by port, TLS server name and HTTP version.

use futures_util::future::BoxFuture;
use piko_net::Reason;
use piko_net::tls::VerifiedClient;
use piko_net::{AcceptedConnection, Conn, ConnLimits, Port};
use piko_wire::EndpointKey;
use pingora_core::server::ShutdownWatch;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::hold::{self, HoldOutcome};
use super::{client_hello, h1, h2, raw};
use crate::config::TlsMode;
use crate::downstream::conn::{self, Alpn};
use crate::downstream::raw::Entrance;
use crate::names::PublicPort;
use crate::proxy::worker::WorkerProxy;
use crate::runtime::phase::Phase;
use crate::runtime::tls::Acceptor;
use crate::upstream::AgentHandoff;

/// What one worker needs to serve client connections.
pub(super) struct App {
    pub(super) worker: WorkerProxy,
    /// The signal to close every connection that has no request in flight.
    pub(super) close_idle: CancellationToken,
    /// The signal to close the idle connections that have already served a request.
    pub(super) close_kept_alive: CancellationToken,
    pub(super) tls: Acceptor,
    /// An acceptor with the certificates of `tls` but without ALPN, for protocols other than HTTP.
    pub(super) raw_tls: Acceptor,
    pub(super) agents: AgentHandoff,
    /// The signal that the proxy port has closed.
    pub(super) stopping: ShutdownWatch,
    pub(super) phase: watch::Receiver<Phase>,
    pub(super) port: Port,
}

impl App {
    /// Serves a connection to the proxy port.
    pub(super) async fn serve(&self, accepted: AcceptedConnection) {
        let Some((mut accepted, mut limits)) = self.prepare(accepted).await else { return };
        let mut hold = HoldOutcome::NotHeld;
        // With `agent_host`, the connection may be an agent's, which must not wait.
        if self.worker.load().snapshot.config.proxy.agent_host.is_empty() {
            hold = self.hold(&accepted).await;
        }

        let has_other_names = {
            let snapshot = &self.worker.load().snapshot;
            !snapshot.config.proxy.agent_host.is_empty() || snapshot.reservations.load().has_tls_hosts()
        };
        if has_other_names {
            let Some(http) = Box::pin(self.dispatch_by_name(accepted, &mut limits)).await else { return };
            accepted = http;
        }

        let Some(mut conn) = self.tls.open(accepted, limits).await else { return };
        let http2 = match conn::alpn(&conn) {
            Alpn::Http2 => true,
            Alpn::Http1 => false,
            Alpn::NoTls => tokio::select! {
                biased;
                detected = conn.speaks_http2() => detected,
                () = self.close_idle.cancelled() => return,
            },
        };
        let client = self.tls.client(&conn);
        // The future is boxed so that a connection pays only for the protocol it uses, and a silent client for neither.
        let serving: BoxFuture<'_, ()> = if http2 {
            let tasks = self.port.tasks().clone();
            Box::pin(h2::serve(
                conn,
                hold,
                tasks,
                &self.worker,
                &self.stopping,
                self.phase.clone(),
                &self.close_kept_alive,
            ))
        } else {
            Box::pin(h1::serve(
                conn,
                hold,
                &self.worker,
                &self.stopping,
                &self.close_idle,
                &self.close_kept_alive,
            ))
        };
        self.while_trusted(client, serving).await;
    }

    /// Serves a connection to a public TCP port.
    pub(super) async fn serve_tcp(
        &self,
        accepted: AcceptedConnection,
        port: PublicPort,
        endpoint: &EndpointKey,
    ) {
        // Shutdown waits for this connection as it does for one to the proxy port.
        let _tracked = self.port.tasks().token();
        let Some((accepted, limits)) = self.prepare(accepted).await else { return };
        self.hold(&accepted).await;
        let Some(conn) = Conn::open(accepted, None, ConnLimits { http: false, ..limits }).await else {
            return;
        };
        raw::serve(conn, endpoint, Entrance::Port(port), &self.worker, &self.stopping).await;
    }

    /// Holds a client while the node's agents reconnect after its start. That time does not count against the client's
    /// timeouts.
    async fn hold(&self, accepted: &AcceptedConnection) -> HoldOutcome {
        let startup = self.worker.startup();
        if !startup.is_holding() {
            return HoldOutcome::NotHeld;
        }
        // The box keeps the timers out of the future of every connection.
        let outcome = Box::pin(hold::hold(&accepted.stream, startup)).await;
        // Setting the state again restarts its clock.
        let (state, _) = accepted.permit.state();
        accepted.permit.set(state);
        outcome
    }

    /// Reads the PROXY protocol header, if one is expected. Returns the connection with its limits, or `None` if it
    /// must be dropped.
    async fn prepare(&self, accepted: AcceptedConnection) -> Option<(AcceptedConnection, ConnLimits)> {
        let (limits, expects_proxy_header) = {
            let serving = self.worker.load();
            (serving.connections, serving.expects_proxy_header(accepted.from.ip()))
        };
        // The read is boxed to keep this future small.
        let accepted =
            if expects_proxy_header { Box::pin(accepted.read_proxy_header()).await? } else { accepted };
        Some((accepted, limits))
    }

    /// Serves the connection if its server name is that of the agents or of a TCP endpoint. Returns the connection if
    /// it is for HTTP instead, and deducts the time spent from the TLS timeout in `limits`.
    async fn dispatch_by_name(
        &self,
        accepted: AcceptedConnection,
        limits: &mut ConnLimits,
    ) -> Option<AcceptedConnection> {
        let started = Instant::now();
        let peeking = timeout(limits.tls, client_hello::peek(&accepted.stream));
        let Ok(hello) = self.close_idle.run_until_cancelled(peeking).await? else {
            accepted.permit.counts().record(Reason::TlsTimeout, &accepted.from.ip());
            return None;
        };
        limits.tls = limits.tls.saturating_sub(started.elapsed());

        let is_agent = hello.as_ref().is_some_and(|hello| {
            let agent_host = &self.worker.load().snapshot.config.proxy.agent_host;
            !agent_host.is_empty()
                && agent_host.eq_ignore_ascii_case(&hello.server_name)
                && !hello.is_acme_challenge
        });
        if is_agent {
            self.agents.adopt(accepted, self.raw_tls.clone());
            return None;
        }
        self.hold(&accepted).await;

        let Some(hello) = hello else { return Some(accepted) };
        let name = hello.server_name.as_str();
        let claim = {
            let reservations = self.worker.load().snapshot.reservations.load();
            reservations.tls_endpoint(name).map(|(endpoint, mode)| (endpoint.clone(), mode))
        };
        let limits = ConnLimits { http: false, ..*limits };
        let (endpoint, conn) = match claim {
            Some((endpoint, TlsMode::Passthrough)) => (endpoint, Conn::open(accepted, None, limits).await?),
            Some((endpoint, TlsMode::Terminate)) if !hello.is_acme_challenge => {
                (endpoint, self.raw_tls.open(accepted, limits).await?)
            }
            _ => return Some(accepted),
        };

        let client = self.raw_tls.client(&conn);
        let serving =
            Box::pin(raw::serve(conn, &endpoint, Entrance::ServerName(name), &self.worker, &self.stopping));
        self.while_trusted(client, serving).await;
        None
    }

    /// Ends a connection when its client certificate is no longer trusted. A connection without a certificate pays
    /// nothing for that.
    fn while_trusted<'a>(
        &'a self,
        client: Option<VerifiedClient>,
        serving: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, ()> {
        match client {
            Some(client) => Box::pin(self.worker.while_trusted(client, serving)),
            None => serving,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With tokio's and the port's state, a larger future needs an allocation of 2.5 KiB instead of 2 KiB.
    const MAX_FUTURE: usize = 1600;

    fn size_of_future<'a, F>(_: impl Fn(&'a App, AcceptedConnection) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_silent_client_has_a_small_task() {
        let size = size_of_future(App::serve);
        assert!(size <= MAX_FUTURE, "{size} bytes");
    }
}
