//! The connection pool for one service: connection selection and retries.
//!
//! | Event | Retry |
//! |---|---|
//! | An idle connection closed before the request was written | on the next connection, for any method |
//! | An idle connection closed before the first response byte | on a new connection, if the request is retryable |
//! | An HTTP/2 service refused the stream | on another connection, for any method, if the body can be replayed |
//! | An HTTP/2 service requires HTTP/1.1 | over HTTP/1.1, if the body can be replayed; later requests use it too |
//! | A replica closed a new connection before responding | on the next replica, if the request is retryable |
//! | A new connection failed, or the response has started | none: the client gets an error |
//!
//! A request with connection-based authentication, and all later requests on its client's connection, use a pinned
//! connection (`pinned.rs`). This needs a node that identifies client connections. Otherwise such a request gets a
//! single-use connection.
//!
//! Some services close every connection right after the response without announcing it. A non-retryable request that
//! races with that close would fail, so it first waits briefly to see whether the idle connection closes, until the
//! service has proven that it keeps connections open. Opening a new connection instead would stall on a service that
//! serves one connection at a time.
//!
//! Start with [`Pool::send`]. `idle_list` keeps the idle HTTP/1.1 connections, and `connection` carries a response's
//! body until its connection returns to the pool.

mod connection;
mod idle_list;

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use piko_tunnel::boxed::boxed;
use tokio::time::Instant;

use super::body::Body;
use super::connect::{Connect, Connector, ServiceConnection};
use super::error::{AgentFailure, ExchangeError, NoResponse};
use super::h1::H1Connection;
use super::h2::{self, SharedConnection};
use super::head::{OnInformational, ResponseHead};
use super::header_case::HeaderCase;
use super::pinned::{PinGuard, PinnedConnections};
use super::request::ServiceRequest;
use super::sniff::ProtocolSniffer;
use crate::limits::{IDLE_CLOSE_WAIT, IDLE_MARGIN, IDLE_TIMEOUT, MAX_IDLE, PINNED_IDLE_TIMEOUT};
use crate::per_thread;
pub use connection::{PooledConnection, ServiceResponse};
use idle_list::IdleLists;

/// The maximum number of attempts for a request that an HTTP/2 service refuses without processing it. NGINX sends
/// GOAWAY after 1,000 requests on a connection, and a burst may exhaust the next connection too.
const MAX_ATTEMPTS: usize = 3;

/// The bounds on the idle connections of a pool.
#[derive(Debug, Clone, Copy)]
pub struct IdleLimits {
    /// How long an idle connection is kept, unless the service announces less. `None` sets no limit.
    pub timeout: Option<Duration>,
    /// The maximum number of idle connections, across all threads.
    pub max: usize,
}

impl Default for IdleLimits {
    fn default() -> Self {
        IdleLimits { timeout: Some(IDLE_TIMEOUT), max: MAX_IDLE.into() }
    }
}

/// The connection pool for one service.
pub struct Pool {
    scheme: Scheme,
    authority: Authority,
    connector: Connector,
    idle_timeout: Option<Duration>,
    max_idle: usize,
    idle: IdleLists<Box<H1Connection>>,
    pinned: PinnedConnections<H1Connection>,
    /// The pool keeps no more connections: see [`Pool::close_idle`].
    closed: AtomicBool,
    /// The service is known to keep idle connections open.
    keeps_idle: AtomicBool,
    /// The shared HTTP/2 connection of each thread.
    multiplexed: Box<[h2::Slot]>,
    sniffer: ProtocolSniffer,
}

/// What all attempts of one request share.
#[derive(Clone, Copy)]
struct Call<'a> {
    head: &'a ServiceRequest,
    on_informational: OnInformational<'a>,
}

impl Pool {
    /// Creates an empty pool. `threads` is the number of threads that send requests.
    pub fn new(
        (scheme, authority): (Scheme, Authority),
        connector: Connector,
        IdleLimits { timeout: idle_timeout, max: max_idle }: IdleLimits,
        threads: usize,
    ) -> Pool {
        Pool {
            scheme,
            authority,
            connector,
            idle_timeout,
            max_idle,
            idle: IdleLists::new(threads, max_idle),
            pinned: PinnedConnections::default(),
            closed: AtomicBool::new(false),
            keeps_idle: AtomicBool::new(false),
            multiplexed: (0..threads.max(1)).map(|_| h2::Slot::default()).collect(),
            sniffer: ProtocolSniffer::default(),
        }
    }

    /// Creates a pool of HTTP/1.1 connections that `connect` opens.
    pub fn custom(connect: Connect, idle: IdleLimits, threads: usize) -> Pool {
        let origin = (Scheme::HTTP, Authority::from_static("localhost"));
        Pool::new(origin, Connector::custom(connect), idle, threads)
    }

    /// Returns the service's host and port.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Returns whether the failure means that the service takes no new work; see [`Connect`].
    pub fn is_going_away(&self, failure: AgentFailure) -> bool {
        failure == AgentFailure::Refused && self.connector.is_custom()
    }

    /// Sends a request and waits for the response head. Rare paths and those that connect are boxed: this future is
    /// moved several times before it runs, and would otherwise be as large as its largest branch.
    pub async fn send(
        &self,
        head: &ServiceRequest,
        mut body: Body,
        on_informational: OnInformational<'_>,
    ) -> Result<ServiceResponse, NoResponse> {
        let call = Call { head, on_informational };
        let login = head.connection_auth && !self.connector.prior_knowledge;
        if let Some(client) = &head.client
            && let Some((pin_guard, conn)) = self.pinned.take(client, login).await
        {
            return boxed(|| self.send_pinned(pin_guard, conn, call, body)).await;
        }
        if head.upgrade.is_some() || login {
            let (response, mut pooled) = boxed(|| self.send_on_new(call, body)).await?;
            pooled.close_after();
            return Ok((response, pooled));
        }

        if let Some(connection) = self.slot().live() {
            return boxed(|| self.send_multiplexed(connection, call, body)).await;
        }
        let Some(mut conn) = self.idle.take() else {
            return boxed(|| self.connect_and_send(call, body)).await;
        };
        if self.needs_close_wait(head) {
            boxed(|| conn.wait_for_close(IDLE_CLOSE_WAIT)).await;
        }
        // Every iteration uses up an idle connection.
        loop {
            let result = conn.exchange((head, &self.authority), body, on_informational).await;
            self.record_idle_reuse(result.is_ok());
            let mut next = None;
            body = match result {
                Ok(response) => return Ok((response, PooledConnection::Http1(conn))),
                Err(ExchangeError::Unsent(body)) if head.is_retryable() => {
                    next = self.idle.take();
                    body
                }
                Err(error) => retry_body(error, head)?,
            };
            let Some(next) = next else { break };
            conn = next;
        }
        drop(conn);
        boxed(|| self.send_on_new(call, body)).await
    }

    /// Sends a request on a new connection, in the protocol that the service chooses.
    async fn connect_and_send(&self, call: Call<'_>, body: Body) -> Result<ServiceResponse, NoResponse> {
        let new = self.connector.connect().await?;
        if new.http2 {
            let connection = self.start_http2(new).await?;
            return self.send_multiplexed(connection, call, body).await;
        }
        self.send_first(new, call, body).await
    }

    /// Starts HTTP/2 on a new connection. Later requests share it, unless it has failed over to another replica.
    async fn start_http2(&self, new: ServiceConnection) -> Result<SharedConnection, AgentFailure> {
        let unshared = h2::Slot::default();
        let slot = if new.is_failover { &unshared } else { self.slot() };
        slot.start(new.io).await
    }

    /// Returns whether the idle connection may be about to close, and the request could not be retried if it did.
    fn needs_close_wait(&self, head: &ServiceRequest) -> bool {
        !self.keeps_idle.load(Relaxed) && !head.is_retryable()
    }

    /// Assumes that the service keeps idle connections open, until one fails. A request that cannot be retried then
    /// does not wait to see whether its connection closes.
    pub fn assume_keeps_idle(&self) {
        self.keeps_idle.store(true, Relaxed);
    }

    /// Records whether an idle connection served another request.
    fn record_idle_reuse(&self, kept: bool) {
        // Every thread reads this, so write only on a change.
        if self.keeps_idle.load(Relaxed) != kept {
            self.keeps_idle.store(kept, Relaxed);
        }
    }

    /// Sends a request on the shared HTTP/2 connection, and retries on another one when that is safe.
    async fn send_multiplexed(
        &self,
        mut connection: SharedConnection,
        call: Call<'_>,
        mut body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let request = call.head.clone().http2(&self.scheme, &self.authority, body);
            let result = connection.exchange(request, call.on_informational).await;
            if matches!(result, Err(ExchangeError::Http1Required(_))) {
                // The service would reject later HTTP/2 requests too.
                self.connector.require_http1();
                for slot in &self.multiplexed {
                    slot.clear();
                }
            }
            body = match result {
                Ok((response, stream)) => return Ok((response, PooledConnection::Http2(stream))),
                Err(ExchangeError::Refused(body)) if attempts < MAX_ATTEMPTS => body,
                Err(ExchangeError::Http1Required(Some(body))) => {
                    return self.send_on_new(call, body).await;
                }
                Err(ExchangeError::ClosedEarly) if attempts == 1 && call.head.is_retryable() => {
                    Body::default()
                }
                Err(error) => return Err(error.into()),
            };

            connection = match self.slot().live() {
                Some(connection) => connection,
                None => match self.connector.connect().await? {
                    new if new.http2 => self.start_http2(new).await?,
                    // The service negotiated HTTP/1.1 this time.
                    new => return self.send_first(new, call, body).await,
                },
            };
        }
    }

    /// Returns the calling thread's HTTP/2 connection slot.
    fn slot(&self) -> &h2::Slot {
        per_thread::own(&self.multiplexed)
    }

    /// Sends a request on the client's pinned connection, opening one if needed.
    async fn send_pinned(
        &self,
        pin_guard: PinGuard<H1Connection>,
        conn: Option<Box<H1Connection>>,
        call: Call<'_>,
        mut body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let (response, mut conn) = 'sent: {
            if let Some(conn) = conn {
                body = match self.exchange(conn, call, body).await {
                    Ok(sent) => break 'sent sent,
                    Err(error) => retry_body(error, call.head)?,
                };
            }
            // The new connection is not authenticated, so the service will challenge again.
            let conn = H1Connection::new(self.connector.connect_http1().await?.io);
            self.exchange(conn, call, body).await?
        };
        conn.pin_guard = Some(pin_guard);
        conn.single_use |= call.head.upgrade.is_some();
        Ok((response, PooledConnection::Http1(conn)))
    }

    /// Sends a request on a new HTTP/1.1 connection.
    async fn send_on_new(&self, call: Call<'_>, body: Body) -> Result<ServiceResponse, NoResponse> {
        self.send_first(self.connector.connect_http1().await?, call, body).await
    }

    /// Sends the first request of a new HTTP/1.1 connection, and fails over once to the next replica if that is safe.
    async fn send_first(
        &self,
        new: ServiceConnection,
        call: Call<'_>,
        body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let (response, conn) = match self.exchange(start_http1(new), call, body).await {
            // A replica that stops resets the connections in its accept queue.
            Err(error) if self.connector.can_fail_over() => {
                let body = retry_body(error, call.head)?;
                let conn = start_http1(self.connector.fail_over().await?);
                self.exchange(conn, call, body).await?
            }
            result => result?,
        };
        Ok((response, PooledConnection::Http1(conn)))
    }

    /// Runs one HTTP/1.1 exchange, and closes the connection if it fails.
    async fn exchange(
        &self,
        mut conn: Box<H1Connection>,
        call: Call<'_>,
        body: Body,
    ) -> Result<(ResponseHead, Box<H1Connection>), ExchangeError> {
        let response = conn.exchange((call.head, &self.authority), body, call.on_informational).await?;
        Ok((response, conn))
    }

    /// Returns a connection to the pool, or drops it if it cannot be reused.
    pub(crate) fn put(&self, mut conn: Box<H1Connection>) {
        if self.closed.load(Relaxed) {
            return;
        }
        // The margin is at most half the timeout, since a service may announce a second or less.
        let keep_alive = conn.keep_alive.map(|time| time.saturating_sub(IDLE_MARGIN.min(time / 2)));
        if let Some(pin_guard) = conn.pin_guard.take() {
            let is_reusable = conn.make_idle();
            if is_reusable {
                let idle_timeout =
                    keep_alive.map_or(PINNED_IDLE_TIMEOUT, |server| server.min(PINNED_IDLE_TIMEOUT));
                self.pinned.put(pin_guard, conn, idle_timeout, self.max_idle);
            }
            return;
        }

        let keep = match (self.idle_timeout, keep_alive) {
            (Some(configured), Some(server)) => Some(configured.min(server)),
            (configured, server) => configured.or(server),
        };
        let is_reusable = conn.make_idle();
        if !is_reusable || keep.is_some_and(|keep| keep.is_zero()) {
            return;
        }
        self.idle.put(conn, keep);
    }

    /// Closes idle connections as they expire. Never returns.
    pub async fn evict_idle(&self) {
        tokio::join!(self.idle.evict_idle(), self.pinned.evict_idle());
    }

    /// Closes expired connections. Returns whether any remain that will expire.
    pub fn close_expired(&self) -> bool {
        let next_idle = self.idle.close_expired();
        let next_pinned = self.pinned.close_expired(Instant::now());
        next_idle.is_some() || next_pinned.is_some()
    }

    /// Closes the idle connections, and keeps none from now on.
    pub fn close_idle(&self) {
        self.closed.store(true, Relaxed);
        self.idle.clear();
        // Every idle pinned connection expires by this time.
        self.pinned.close_expired(Instant::now() + PINNED_IDLE_TIMEOUT);
    }

    /// Runs an HTTP health check, which requests `path` on a dedicated connection, and returns the status.
    pub async fn probe(
        &self,
        path: PathAndQuery,
        host: &str,
        case: HeaderCase,
    ) -> Result<StatusCode, String> {
        let message = |failure: AgentFailure| failure.row().message.to_owned();
        let mut head = ServiceRequest::new(Method::GET, path, None, HeaderMap::new(), None);
        head.case = case;
        head.headers.insert(header::HOST, HeaderValue::try_from(host).map_err(|e| e.to_string())?);
        head.headers.insert(header::USER_AGENT, HeaderValue::from_static("piko-health"));
        match self.send_on_new(Call { head: &head, on_informational: &|_, _| {} }, Body::default()).await {
            Ok((response, _)) => Ok(response.parts.status),
            Err(NoResponse::Failed(failure)) => Err(message(failure)),
            Err(NoResponse::ClientGone) => Err("no response".to_owned()),
        }
    }

    /// Refines a failure: a service that closed the connection may expect a different protocol.
    pub async fn diagnose(&self, failure: AgentFailure) -> AgentFailure {
        if failure != AgentFailure::Closed {
            return failure;
        }
        self.sniffer.sniff(&self.connector).await.unwrap_or(failure)
    }

    /// Runs a TCP health check, which connects, including TLS, and sends nothing.
    pub async fn probe_connect(&self) -> Result<(), String> {
        self.connector.connect().await.map(drop).map_err(|failure| failure.row().message.to_owned())
    }
}

fn start_http1(new: ServiceConnection) -> Box<H1Connection> {
    let mut conn = H1Connection::new(new.io);
    conn.single_use = new.is_failover;
    conn
}

/// Returns the body for another attempt after a reused HTTP/1.1 connection failed, if that is safe.
fn retry_body(error: ExchangeError, head: &ServiceRequest) -> Result<Body, NoResponse> {
    match error {
        ExchangeError::Unsent(body) => Ok(body),
        ExchangeError::ClosedEarly if head.is_retryable() => Ok(Body::default()),
        error => Err(error.into()),
    }
}
