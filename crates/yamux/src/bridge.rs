//! The agent's end of an in-memory tunnel, whose streams are served over a Go agent's yamux connection.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use piko_service::client::connect::{Connect, Connecting};
use piko_tunnel::Settings;
use piko_tunnel::io::BoxIo;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_tunnel::session::agent::AgentSession;
use piko_wire::EndpointId;
use tokio::io::DuplexStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::adapter::Adapter;
use crate::connection::Connection;
use crate::error::Error;
use crate::in_flight::InFlight;
use crate::limits::{CLOSE_TIMEOUT, LINGER};
use crate::session::Session;

/// Bytes buffered in each direction of the in-memory connection.
const PIPE_SIZE: usize = 64 << 10;

/// A stand-in for an agent on a tunnel session. It sends no control messages, since the node registers the listener
/// itself.
///
/// Either end starts a graceful shutdown by finishing its side of the control stream. The bridge does so when the Go
/// agent sends GoAway.
pub struct Bridge {
    pipe: DuplexStream,
    endpoint: EndpointId,
    settings: Settings,
    round_trip: RoundTrip,
    in_flight: InFlight,
}

impl Bridge {
    /// Returns the bridge and the connection on which the node runs its end of the tunnel.
    pub fn new(endpoint: EndpointId, settings: &Settings) -> (Bridge, DuplexStream) {
        let (pipe, node) = tokio::io::duplex(PIPE_SIZE);
        // The node's end already counts these bytes.
        let settings = Settings { moved: Arc::default(), ..settings.clone() };
        (
            Bridge {
                pipe,
                endpoint,
                settings,
                round_trip: RoundTrip::default(),
                in_flight: InFlight::default(),
            },
            node,
        )
    }

    /// Returns a handle to the round-trip time to the Go agent.
    pub fn round_trip(&self) -> RoundTrip {
        self.round_trip.clone()
    }

    /// Returns a handle to the requests in flight.
    pub fn in_flight(&self) -> InFlight {
        self.in_flight.clone()
    }

    /// Serves the tunnel until it ends, and closes the agent's connection. `upgrade` yields that connection; requests
    /// that arrive earlier wait for it.
    ///
    /// # Errors
    /// Returns the reason if the agent's connection ended first.
    pub async fn run(
        self,
        upgrade: impl Future<Output = io::Result<BoxIo>> + Send + 'static,
    ) -> Result<(), Error> {
        let Bridge { pipe, endpoint, settings, round_trip, in_flight } = self;
        let (mut tunnel, control) = AgentSession::handshake(pipe, &settings).await?;
        let (mut sender, mut receiver) = control.split();
        let session = Session::new(settings.connection_window as usize);
        let adapter = Adapter::new(endpoint, connector(session.clone()), in_flight);
        let driven = session.clone();
        let mut connection = AbortOnDropHandle::new(tokio::spawn(async move {
            let io = upgrade.await.map_err(Error::Io)?;
            let connection = Connection::new(io, driven, &settings, round_trip);
            connection.run().await
        }));

        let mut evict_idle = pin!(adapter.pool.evict_idle());
        let mut is_draining = false;
        let mut ended = None;
        loop {
            let drain = async {
                tokio::select! {
                    () = session.going_away.cancelled() => {}
                    _ = receiver.recv() => {}
                }
            };
            tokio::select! {
                () = accept_all(&mut tunnel, &adapter) => break,
                _ = &mut evict_idle => break,
                () = drain, if !is_draining => {
                    is_draining = true;
                    adapter.pool.close_idle();
                    sender.finish();
                    tunnel.graceful_shutdown();
                }
                result = &mut connection, if ended.is_none() => {
                    ended = Some(result.unwrap_or(Err(Error::Closed)));
                    let mut mux = session.mux.lock();
                    // The node retries requests whose tunnel is lost, but not those that the service failed.
                    if mux.awaits_response() {
                        break;
                    }
                    // Responses that have arrived are still delivered.
                    mux.close();
                }
            }
        }

        drop(tunnel);
        adapter.pool.close_idle();
        if is_draining && ended.is_none() {
            let _ = timeout(LINGER, session.idle()).await;
            // Go's `Listener.Close` fails if the connection ends while it is still sending its GoAway.
            if session.going_away.is_cancelled() && timeout(CLOSE_TIMEOUT, &mut connection).await.is_ok() {
                ended = Some(Ok(()));
            }
        }
        session.mux.lock().close();
        if ended.is_none() {
            let _ = timeout(CLOSE_TIMEOUT, connection).await;
        }
        ended.unwrap_or(Ok(()))
    }
}

/// Returns the function with which the adapter connects to the service, by opening a yamux stream.
fn connector(session: Arc<Session>) -> Connect {
    Arc::new(move || -> Connecting {
        let opening = session.clone().open();
        Box::pin(async move { opening.await.map(|stream| Box::new(stream) as BoxIo) })
    })
}

/// Serves streams until the tunnel ends. It is cancel safe.
async fn accept_all(tunnel: &mut AgentSession<DuplexStream>, adapter: &Arc<Adapter>) {
    while let Some(Ok(incoming)) = tunnel.accept().await {
        adapter.spawn(incoming);
    }
}
