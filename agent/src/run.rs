//! The agent's lifecycle: startup, first connection, and graceful shutdown.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use piko_tunnel::SessionError;
use piko_units::Backoff;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::agent::{Agent, Event, report_dial_failure};
use crate::error::AgentError;
use crate::inspect::api;
use crate::local_server::LocalServer;
use crate::serve::health::UnhealthyEndpoints;
use crate::threads::{ThreadSlot, Threads};
use crate::tunnel::plan::RECONNECT_BACKOFF;
use crate::tunnel::session::{DialResult, Placement, Tunnel};
use crate::{maintenance, metrics, supervisor};

/// No new attempt at the first connection starts with less than this left of `connect.timeout`.
const MIN_ATTEMPT: Duration = Duration::from_millis(200);

impl Agent {
    /// Runs until `shutdown` is canceled, then lets open streams finish within the grace period. Unless other agents
    /// take over, it serves new streams meanwhile, and closes idle connections early.
    ///
    /// # Errors
    /// Fails only before the first successful connection.
    pub async fn run(self, shutdown: CancellationToken, on_event: impl Fn(Event)) -> Result<(), AgentError> {
        // This task drains the channel, so it holds only the events of one poll.
        let (events, mut pending) = mpsc::unbounded_channel();
        let report = async {
            while let Some(event) = pending.recv().await {
                on_event(event);
            }
        };
        let (result, ()) = tokio::join!(self.run_boxed(shutdown, events), report);
        result
    }

    /// Returns the agent's future. This function is neither generic nor `async`, or each caller would compile the whole
    /// agent again.
    fn run_boxed(
        self,
        shutdown: CancellationToken,
        events: mpsc::UnboundedSender<Event>,
    ) -> BoxFuture<'static, Result<(), AgentError>> {
        Box::pin(self.serve_gracefully(shutdown, move |event| drop(events.send(event))))
    }

    /// Wraps [`Agent::serve`] in the first phase of a shutdown, during which the listeners stay registered. Both phases
    /// share one grace period.
    async fn serve_gracefully(
        self,
        shutdown: CancellationToken,
        on_event: impl Fn(Event),
    ) -> Result<(), AgentError> {
        let state = self.streams.shutdown.clone();
        let grace = self.grace;
        let stop = CancellationToken::new();
        let shutting_down = async {
            shutdown.cancelled().await;
            state.serve_as_last_resort(grace).await;
            stop.cancel();
            state.abort_idle().await;
            std::future::pending::<Infallible>().await
        };
        let expired = async {
            shutdown.cancelled().await;
            sleep(grace).await;
        };
        tokio::select! {
            biased;
            never = shutting_down => match never {},
            ended = self.serve(stop.clone(), on_event) => ended,
            () = expired => {
                warn!("requests did not finish within the grace period");
                Ok(())
            }
        }
    }

    /// Runs until `shutdown` is canceled, then unregisters the listeners and waits up to the grace period for all streams.
    pub(crate) async fn serve(
        self,
        shutdown: CancellationToken,
        on_event: impl Fn(Event),
    ) -> Result<(), AgentError> {
        let threads = Threads::start(self.threads).map_err(AgentError::Threads)?;
        let _server = self.serve_metrics(&threads).await?;
        let _inspector = self.serve_inspector(&threads)?;

        let (reports, unhealthy) = watch::channel(UnhealthyEndpoints::new());
        let _maintenance =
            AbortOnDropHandle::new(tokio::spawn(maintenance::run(self.registry.follow(), reports)));
        let cluster = self.cluster.clone();
        let _refresh = AbortOnDropHandle::new(tokio::spawn(async move { cluster.tokens.refresh().await }));

        let first = tokio::select! {
            first = self.open_first(&threads, &on_event) => first?,
            () = shutdown.cancelled() => return Ok(()),
        };
        let serving = supervisor::run(&self, threads, first, unhealthy, &on_event, shutdown).await;
        self.drain(serving).await;
        Ok(())
    }

    /// Serves the metrics port, if enabled, until the result is dropped.
    async fn serve_metrics(&self, threads: &Arc<Threads>) -> Result<Option<LocalServer>, AgentError> {
        if !self.server.enabled {
            return Ok(None);
        }
        let addr = &self.server.bind_addr;
        let bound = TcpListener::bind(addr.socket()).await.and_then(TcpListener::into_std);
        let reconciler = self.reconciler();
        let has_discovered = move || reconciler.has_discovered();
        let serving = bound.and_then(|listener| {
            metrics::serve(listener, self.metrics.clone(), threads.clone(), has_discovered)
        });
        let serving = serving.map_err(|source| AgentError::Bind {
            key: "server.bind_addr".into(),
            addr: addr.to_string(),
            source,
        })?;
        Ok(Some(serving))
    }

    /// Serves the inspector, if enabled, until the result is dropped.
    fn serve_inspector(&self, threads: &Arc<Threads>) -> Result<Option<LocalServer>, AgentError> {
        let Some(listener) = &self.inspector else { return Ok(None) };
        let Some(ring) = &self.ring else { return Ok(None) };
        let listener = listener.try_clone();
        let serving = listener
            .and_then(|listener| api::serve(listener, ring.clone(), self.registry.clone(), threads.clone()));
        let serving = serving.map_err(|source| AgentError::Bind {
            key: "inspect.bind_addr".into(),
            addr: self.inspector().map(|addr| addr.to_string()).unwrap_or_default(),
            source,
        })?;
        Ok(Some(serving))
    }

    /// Opens the first tunnel, retrying retryable errors until `connect.timeout`.
    async fn open_first(
        &self,
        threads: &Arc<Threads>,
        on_event: &impl Fn(Event),
    ) -> Result<(Tunnel, ThreadSlot), AgentError> {
        let mut backoff = RECONNECT_BACKOFF;
        let deadline = Instant::now() + self.first_connect;
        let mut last = None;
        for attempts in 1_u32.. {
            let left = deadline.saturating_duration_since(Instant::now());
            match timeout(left, self.open(threads.first(), Placement::default())).await {
                Ok(Ok((DialResult::Tunnel(tunnel), slot))) => {
                    return match tunnel.registrations.all_refused() {
                        Some(refusal) => Err(refusal),
                        None => Ok((*tunnel, slot)),
                    };
                }
                Ok(Err(e)) if e.is_retryable() => last = Some(e),
                Ok(Err(e)) => return Err(e),
                // `Known` and `AtLimit` are not expected, since no node is excluded yet and no permit is taken. `Err`
                // means that the deadline has passed.
                Ok(Ok((DialResult::Known | DialResult::AtLimit, _))) | Err(_) => {}
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let Some(pause) = next_pause(&mut backoff, left) else { break };
            if let Some(error) = &last {
                report_dial_failure(error, attempts, pause, on_event);
            }
            sleep(pause).await;
        }
        let last = last.map_or_else(|| "no response".to_owned(), |last| last.to_string());
        Err(AgentError::ConnectTimeout { within: self.first_connect, last })
    }

    /// Waits up to the grace period for the tunnels and their streams to finish.
    async fn drain(&self, mut tunnels: JoinSet<SessionError>) {
        info!("shutting down: draining requests");
        self.streams.end_flows.cancel();
        self.streams.tasks.close();
        let done = async {
            while tunnels.join_next().await.is_some() {}
            self.streams.tasks.wait().await;
        };
        if timeout(self.grace, done).await.is_err() {
            warn!("requests did not finish within the grace period");
        }
    }
}

/// Returns the pause before the next attempt, if there is time for one. Pauses shrink towards the deadline, so that a
/// node that comes up shortly before it is still reached.
fn next_pause(backoff: &mut Backoff, left: Duration) -> Option<Duration> {
    if left < MIN_ATTEMPT {
        return None;
    }
    Some(backoff.pause().min(left / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_connection_is_retried_until_the_deadline() {
        for _ in 0..100 {
            let mut backoff = RECONNECT_BACKOFF;
            let mut left = Duration::from_secs(30);
            while let Some(pause) = next_pause(&mut backoff, left) {
                left -= pause;
            }
            assert!((MIN_ATTEMPT / 2..MIN_ATTEMPT).contains(&left), "{left:?} left at the last attempt");
        }
    }
}
