//! The connection pool for one service: connection selection and retries.
//!
//! | Event | Retry |
//! |---|---|
//! | An idle connection closed before the request was written | on the next connection, for any method |
//! | An idle connection closed before the first response byte | on a new connection, if the request is retryable |
//! | An HTTP/2 service refused the stream | on another connection, for any method, if the body can be replayed |
//! | An HTTP/2 service requires HTTP/1.1 | likewise, over HTTP/1.1, which all later requests use too |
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

mod connection;
mod idle_list;

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use piko_tunnel::boxed::boxed;
use piko_tunnel::io::BoxIo;
use tokio::time::Instant;

use super::body::Body;
use super::connect::{Connect, Connector, ServiceConnection};
use super::error::{Failure, NoResponse};
use super::h1::{ExchangeError, H1Connection};
use super::h2::{self, SharedConnection};
use super::pinned::{PinGuard, PinnedConnections};
use super::request::ServiceRequest;
use super::sniff::ProtocolSniffer;
use crate::config::HttpClientConfig;
use crate::limits::{IDLE_CLOSE_WAIT, IDLE_MARGIN, PINNED_IDLE_TIMEOUT};
use crate::threads;
pub(crate) use connection::{PooledConnection, ResponseBody, ServiceResponse};
use connection::{http1, multiplexed};
use idle_list::IdleLists;

/// Maximum attempts for a request that an HTTP/2 service refuses without processing it. NGINX sends GOAWAY after 1,000
/// requests on a connection, and a burst may exhaust the next connection too.
const MAX_ATTEMPTS: usize = 3;

/// The connection pool for one service.
pub(crate) struct Pool {
    scheme: Scheme,
    authority: Authority,
    connector: Connector,
    idle_timeout: Option<Duration>,
    max_idle: usize,
    idle: IdleLists<Box<H1Connection>>,
    pinned: PinnedConnections<H1Connection>,
    /// No connection is kept any more.
    closed: AtomicBool,
    /// The service is known to keep idle connections open.
    keeps_idle: AtomicBool,
    /// The service has exceeded hyper's default limit on response headers.
    many_headers: AtomicBool,
    /// The shared HTTP/2 connection of each thread.
    multiplexed: Box<[h2::Slot]>,
    sniffer: ProtocolSniffer,
}

impl Pool {
    /// `threads` is the number of threads that send requests.
    pub(crate) fn new(
        (scheme, authority): (Scheme, Authority),
        connector: Connector,
        (idle_timeout, max_idle): (Option<Duration>, usize),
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
            many_headers: AtomicBool::new(false),
            multiplexed: (0..threads.max(1)).map(|_| h2::Slot::default()).collect(),
            sniffer: ProtocolSniffer::default(),
        }
    }

    /// A pool of HTTP/1.1 connections that `connect` opens.
    pub(crate) fn custom(connect: Connect, config: &HttpClientConfig, threads: usize) -> Pool {
        let origin = (Scheme::HTTP, Authority::from_static("localhost"));
        let idle = (config.idle_conn_timeout.limit(), config.max_idle());
        Pool::new(origin, Connector::custom(connect), idle, threads)
    }

    /// Whether the failure means that the service takes no new work; see [`Connect`].
    pub(crate) fn is_going_away(&self, failure: Failure) -> bool {
        failure == Failure::Refused && self.connector.is_custom()
    }

    /// Sends a request and waits for the response head. Rare paths and those that connect are boxed: this future is
    /// moved several times before it runs, and would otherwise be as large as its largest branch.
    pub(crate) async fn send(
        &self,
        head: Box<ServiceRequest>,
        body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let login = head.connection_auth && !self.connector.prior_knowledge;
        if let Some(client) = &head.client
            && let Some((pin_guard, conn)) = self.pinned.take(client, login).await
        {
            return Box::pin(self.send_pinned(pin_guard, conn, head, body)).await;
        }
        if head.upgrade.is_some() || login {
            let request = head.http1(&self.authority, body);
            let (response, mut pooled) = Box::pin(self.send_on_new(request)).await?;
            pooled.close_after();
            return Ok((response, pooled));
        }
        if let Some(connection) = self.slot().live() {
            return boxed(|| self.multiplexed(connection, head, body)).await;
        }
        match self.idle.take() {
            Some(conn) if self.needs_close_wait(&head) => {
                boxed(|| self.send_after_close_wait(conn, head, body)).await
            }
            Some(conn) => self.send_on_idle(conn, head, body).await,
            None => Box::pin(self.connect_and_send(head, body)).await,
        }
    }

    async fn connect_and_send(
        &self,
        head: Box<ServiceRequest>,
        body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let ServiceConnection { io, http2 } = self.connector.connect().await?;
        if http2 {
            let connection = self.slot().start(io).await?;
            return self.multiplexed(connection, head, body).await;
        }
        self.send_first(io, head.http1(&self.authority, body)).await
    }

    /// Whether the idle connection may be about to close, and the request could not be retried if it did.
    fn needs_close_wait(&self, head: &ServiceRequest) -> bool {
        !self.keeps_idle.load(Relaxed) && !head.is_retryable()
    }

    /// Sends a request on an idle connection after waiting briefly for it to close.
    async fn send_after_close_wait(
        &self,
        mut conn: Box<H1Connection>,
        head: Box<ServiceRequest>,
        body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        conn.wait_for_close(IDLE_CLOSE_WAIT).await;
        self.send_on_idle(conn, head, body).await
    }

    /// Records whether an idle connection served another request.
    pub(crate) fn record_idle_reuse(&self, kept: bool) {
        // Every thread reads this, so write only on a change.
        if self.keeps_idle.load(Relaxed) != kept {
            self.keeps_idle.store(kept, Relaxed);
        }
    }

    async fn send_on_idle(
        &self,
        mut conn: Box<H1Connection>,
        head: Box<ServiceRequest>,
        body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let retry_head = head.is_retryable().then(|| head.clone());
        let mut request = head.http1(&self.authority, body);
        loop {
            match (self.exchange(conn, request).await, &retry_head) {
                (Ok(result), _) => {
                    self.record_idle_reuse(true);
                    return Ok(http1(result));
                }
                (Err(ExchangeError::Unsent(unsent)), _) => request = *unsent,
                (Err(ExchangeError::ClosedEarly), Some(retry_head)) => {
                    self.record_idle_reuse(false);
                    return Box::pin(self.send_on_new(self.retry_request(retry_head))).await;
                }
                (Err(error), _) => {
                    self.record_idle_reuse(false);
                    return Err(error.into());
                }
            }
            self.record_idle_reuse(false);
            conn = match retry_head.as_ref().and_then(|_| self.idle.take()) {
                Some(conn) => conn,
                None => return Box::pin(self.send_on_new(request)).await,
            };
        }
    }

    /// Sends a request on the shared HTTP/2 connection, and retries on another one when that is safe.
    async fn multiplexed(
        &self,
        mut connection: SharedConnection,
        mut head: Box<ServiceRequest>,
        mut body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let retry_head = head.clone();
            let request = head.http2(&self.scheme, &self.authority, body);
            let result = connection.exchange(request).await;
            if matches!(result, Err(ExchangeError::Http1Required(_))) {
                // The service would reject later HTTP/2 requests too.
                self.connector.require_http1();
                self.multiplexed.iter().for_each(h2::Slot::clear);
            }
            body = match result {
                Ok(result) => return Ok(multiplexed(result)),
                Err(ExchangeError::Refused(body)) if attempts < MAX_ATTEMPTS => body,
                Err(ExchangeError::Http1Required(Some(body))) => {
                    return self.send_on_new(retry_head.http1(&self.authority, body)).await;
                }
                Err(ExchangeError::ClosedEarly) if attempts == 1 && retry_head.is_retryable() => {
                    Body::default()
                }
                Err(error) => return Err(error.into()),
            };
            head = retry_head;
            connection = match self.slot().live() {
                Some(connection) => connection,
                None => match self.connector.connect().await? {
                    ServiceConnection { io, http2: true } => self.slot().start(io).await?,
                    // The service negotiated HTTP/1.1 this time.
                    ServiceConnection { io, http2: false } => {
                        return self.send_first(io, head.http1(&self.authority, body)).await;
                    }
                },
            };
        }
    }

    /// The calling thread's HTTP/2 connection slot.
    fn slot(&self) -> &h2::Slot {
        threads::own(&self.multiplexed)
    }

    /// Sends a request on the client's pinned connection, opening one if needed.
    async fn send_pinned(
        &self,
        pin_guard: PinGuard<H1Connection>,
        conn: Option<Box<H1Connection>>,
        head: Box<ServiceRequest>,
        body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let upgrade = head.upgrade.is_some();
        let retry_head = head.is_retryable().then(|| head.clone());
        let request = head.http1(&self.authority, body);
        let result = match conn {
            None => Err(request),
            Some(conn) => match (self.exchange(conn, request).await, retry_head) {
                (Ok(result), _) => Ok(result),
                (Err(ExchangeError::Unsent(unsent)), _) => Err(*unsent),
                (Err(ExchangeError::ClosedEarly), Some(retry_head)) => Err(self.retry_request(&retry_head)),
                (Err(error), _) => return Err(error.into()),
            },
        };
        let (response, mut conn) = match result {
            Ok(result) => result,
            // The new connection is not authenticated, so the service will challenge again.
            Err(again) => {
                let conn = self.open(self.connector.connect_http1().await?.io).await?;
                self.exchange(conn, again).await?
            }
        };
        conn.pin_guard = Some(pin_guard);
        conn.single_use |= upgrade;
        Ok(http1((response, conn)))
    }

    async fn send_on_new(&self, request: Request<Body>) -> Result<ServiceResponse, NoResponse> {
        let ServiceConnection { io, .. } = self.connector.connect_http1().await?;
        self.send_first(io, request).await
    }

    async fn send_first(&self, io: BoxIo, request: Request<Body>) -> Result<ServiceResponse, NoResponse> {
        Ok(http1(self.exchange(self.open(io).await?, request).await?))
    }

    async fn open(&self, io: BoxIo) -> Result<Box<H1Connection>, Failure> {
        H1Connection::open(io, self.many_headers.load(Relaxed)).await
    }

    /// Runs one HTTP/1.1 exchange. Once a service exceeds the default header limit, new connections use the higher one.
    async fn exchange(
        &self,
        conn: Box<H1Connection>,
        request: Request<Body>,
    ) -> Result<(Response<Incoming>, Box<H1Connection>), ExchangeError> {
        let result = conn.exchange(request).await?;
        if result.1.many_headers && !self.many_headers.swap(true, Relaxed) {
            // The idle connections still have the lower limit.
            self.idle.clear();
        }
        Ok(result)
    }

    /// Rebuilds a request without a body for a retry.
    fn retry_request(&self, retry_head: &ServiceRequest) -> Request<Body> {
        retry_head.clone().http1(&self.authority, Body::default())
    }

    /// Returns a connection to the pool, or drops it if it cannot be reused.
    pub(crate) fn put(&self, mut conn: Box<H1Connection>) {
        if self.closed.load(Relaxed) {
            return;
        }
        // The margin is at most half the timeout, since a service may announce a second or less.
        let keep_alive = conn.keep_alive.map(|time| time.saturating_sub(IDLE_MARGIN.min(time / 2)));
        if let Some(pin_guard) = conn.pin_guard.take() {
            if conn.is_idle() {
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
        // Opened before the header limit was raised.
        let too_small = self.many_headers.load(Relaxed) && !conn.many_headers;
        if !conn.is_idle() || too_small || keep.is_some_and(|keep| keep.is_zero()) {
            return;
        }
        self.idle.put(conn, keep);
    }

    /// Closes idle connections as they expire. Never returns.
    pub(crate) async fn evict_idle(&self) {
        tokio::join!(self.idle.evict_idle(), self.pinned.evict_idle());
    }

    /// Closes expired connections. Returns whether any remain that will expire.
    pub(crate) fn close_expired(&self) -> bool {
        self.idle.close_expired().or(self.pinned.close_expired(Instant::now())).is_some()
    }

    /// Closes the idle connections, and keeps none from now on.
    pub(crate) fn close_idle(&self) {
        self.closed.store(true, Relaxed);
        self.idle.clear();
        self.pinned.close_expired(Instant::now() + PINNED_IDLE_TIMEOUT);
    }

    /// HTTP health check: requests `path` on a dedicated connection and returns the status.
    pub(crate) async fn probe(&self, path: PathAndQuery, host: &str) -> Result<StatusCode, String> {
        let message = |failure: Failure| failure.row().message.to_owned();
        let conn =
            self.open(self.connector.connect_http1().await.map_err(message)?.io).await.map_err(message)?;
        let mut request = Request::new(Body::default());
        *request.uri_mut() = path.into();
        let host = HeaderValue::try_from(host).map_err(|e| e.to_string())?;
        request.headers_mut().insert(header::HOST, host);
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static("piko-health"));
        match conn.exchange(request).await {
            Ok((response, _)) => Ok(response.status()),
            Err(error) => Err(match error.into() {
                NoResponse::Failed(failure) => message(failure),
                NoResponse::ClientGone => "no response".to_owned(),
            }),
        }
    }

    /// Refines a failure: a service that closed the connection may expect a different protocol.
    pub(crate) async fn diagnose(&self, failure: Failure) -> Failure {
        let found = match failure {
            Failure::Closed => self.sniffer.sniff(&self.connector).await,
            _ => None,
        };
        found.unwrap_or(failure)
    }

    /// TCP health check: connects, including TLS, and sends nothing.
    pub(crate) async fn probe_connect(&self) -> Result<(), String> {
        self.connector.connect().await.map(drop).map_err(|failure| failure.row().message.to_owned())
    }
}
