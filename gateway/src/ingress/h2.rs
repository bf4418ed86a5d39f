//! The HTTP/2 connection loop. Each stream is served in its own task, as a custom Pingora session.
//!
//! The loop is built directly on h2, because Pingora's HTTP/2 session forwards neither request trailers nor
//! informational responses, and its accept loop cannot send a reason for closing. Both directions of a stream go
//! through one [`crate::downstream::exchange::ClientExchange`].

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use h2::Reason;
use h2::server::SendResponse;
use piko_net::Conn;
use piko_net::socket::limit_unsent;
use piko_tunnel::io::write_buffer::BufferedIo;
use pingora_core::apps::HttpServerApp as _;
use pingora_core::server::ShutdownWatch;
use pingora_http::RequestHeader;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

use super::hold::HoldOutcome;
use crate::downstream::conn;
use crate::downstream::conn::LingeringConnection;
use crate::downstream::exchange::ClientExchange as _;
use crate::downstream::h2::exchange::Http2;
use crate::downstream::h2::unread::UnreadBodies;
use crate::downstream::head::parse;
use crate::downstream::session;
use crate::proxy::worker::WorkerProxy;
use crate::runtime::phase::Phase;

/// The maximum number of concurrent streams per connection (RFC 9113, section 6.5.2). Browsers use about 100.
const MAX_STREAMS: u32 = 128;
/// The maximum header list size, in bytes. h2 responds 431 to a larger one, and closes the connection at four times
/// this.
const MAX_HEADER_LIST: u32 = 128 << 10;
/// The receive window of a stream, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
/// The receive window of the connection, in bytes. It is so large that stalled uploads cannot block other streams.
const CONNECTION_WINDOW: u32 = MAX_STREAMS * STREAM_WINDOW;
/// The maximum number of bytes that h2 buffers per response.
const MAX_SEND_BUFFER: usize = 256 << 10;
/// The maximum number of streams that a client may reset before they are accepted (Rapid Reset, CVE-2023-44487).
const MAX_PENDING_RESETS: usize = 32;
/// The maximum number of streams that the node resets because of the client's protocol errors (CVE-2025-8671).
const MAX_ERROR_RESETS: usize = 16;
/// The maximum number of reset streams whose in-flight frames are tolerated for five seconds, as after an early
/// response to an upload.
const MAX_REMEMBERED_RESETS: usize = 1_000;
/// The number of malformed requests that a connection may send without being closed.
const MAX_MALFORMED: usize = 32;
/// The timeout for the client's preface and settings.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long requests may outlive their connection.
const REQUEST_GRACE: Duration = Duration::from_secs(1);
/// How often a stopping node checks whether a client still needs its connection.
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Serves a client connection until it closes. [`Conn`] enforces the idle timeout and frame flood protection: see
/// `piko_net::http2`. After `close_kept_alive`, an unused connection is closed even if its client ignores the GOAWAY.
pub(crate) async fn serve(
    mut conn: Conn,
    hold: HoldOutcome,
    tasks: TaskTracker,
    worker: &WorkerProxy,
    shutdown: &ShutdownWatch,
    phase: watch::Receiver<Phase>,
    close_kept_alive: &CancellationToken,
) {
    // An HTTP/2 client never half-closes its connection.
    if hold == HoldOutcome::EndedLate {
        return debug!("client left while the node held it");
    }
    limit_unsent(conn.io().tcp());
    let info = Arc::new(conn::ConnInfo::of(&conn));
    conn.watch_http2();
    let io = BufferedIo::for_client(LingeringConnection::new(conn, tasks));
    let builder = server_builder();
    let mut connection = match timeout(HANDSHAKE_TIMEOUT, builder.handshake::<_, Bytes>(io.clone())).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%error, "client HTTP/2 handshake failed"),
        Err(_) => return debug!("client HTTP/2 handshake timed out"),
    };

    // The signal is created outside the loop, because all connections contend on the channels that it waits on.
    let mut shutdown_signal = pin!(wait_for_shutdown(shutdown.clone(), None));
    let mut phase = Some(phase);
    let mut closing = false;
    let mut unused = None;
    let mut malformed = 0;
    let mut requests = JoinSet::new();
    let mut unread = UnreadBodies::new();
    loop {
        let accept = poll_fn(|cx| {
            // Finished tasks are reaped here, because a select arm would poll the connection one extra time per
            // request.
            while let Poll::Ready(Some(_)) = requests.poll_join_next(cx) {}
            let accepted = io.turn(cx, |cx| connection.poll_accept(cx));
            unread.coalesce();
            accepted
        });
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown_signal, if !closing => {
                closing = true;
                connection.graceful_shutdown();
                unused = Some(Box::pin(wait_until_unused(io.clone(), close_kept_alive)));
                continue;
            }
            accepted = accept => accepted,
            Some(()) = OptionFuture::from(unused.as_mut()) => break,
        };

        // Watch for draining only after the first request, so that a new client of a draining node is served once.
        if phase.is_some() {
            shutdown_signal.set(wait_for_shutdown(shutdown.clone(), phase.take()));
        }
        let (request, mut respond) = match accepted {
            Some(Ok(accepted)) => accepted,
            Some(Err(error)) => {
                debug!(%error, "client HTTP/2 connection failed");
                break;
            }
            None => break,
        };
        if hold == HoldOutcome::Held && is_reset(&mut respond) {
            continue;
        }
        if requests.len() >= 2 * MAX_STREAMS as usize {
            // Tasks of reset streams are still winding down. Refuse new streams until they have.
            respond.send_reset(Reason::REFUSED_STREAM);
            continue;
        }

        // One read can deliver hundreds of requests, so let their tasks run in between.
        consume_budget().await;
        let (parts, body) = request.into_parts();
        let head = RequestHeader::from(parts);
        // The lifecycle rejects a malformed head (RFC 9113, section 8.1.1).
        let failure = parse::well_formed(&head).err();
        if failure.is_some() {
            malformed += 1;
        }
        let exchange = Arc::new(Http2::new(body, respond));
        if !exchange.request_done() {
            unread.add(&exchange);
        }
        let proxy = worker.load().proxy.clone();
        let shutdown = shutdown.clone();
        let info = info.clone();
        // A task is moved several times before it runs, so it creates Pingora's large session itself.
        requests.spawn(async move {
            let serving = proxy.process_new_http(session::new(head, failure, exchange, &info), &shutdown);
            serving.await;
        });
        if malformed > MAX_MALFORMED {
            connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        }
    }

    // Let in-flight requests notice the disconnect, so that they are logged and counted. Dropping the set aborts the
    // rest.
    drop(connection);
    drop(io);
    drop(unused);
    let _ = timeout(REQUEST_GRACE, async { while requests.join_next().await.is_some() {} }).await;
}

/// Returns whether the client has already canceled the stream.
fn is_reset(respond: &mut SendResponse<Bytes>) -> bool {
    respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready()
}

fn server_builder() -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADER_LIST)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buffer_size(MAX_SEND_BUFFER)
        .max_concurrent_reset_streams(MAX_REMEMBERED_RESETS)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_local_error_reset_streams(Some(MAX_ERROR_RESETS));
    builder
}

/// Completes after `close_kept_alive`, once the client seems to have all of its responses. A client such as libcurl
/// reads only during a transfer, so it would miss the GOAWAY and keep a stopping node running for its grace period.
async fn wait_until_unused(io: BufferedIo<LingeringConnection>, close_kept_alive: &CancellationToken) {
    close_kept_alive.cancelled().await;
    while !io.with_io(LingeringConnection::release_if_unused) {
        sleep(RELEASE_CHECK_INTERVAL).await;
    }
}

/// Resolves when the client should stop opening streams: the port is closing, or `phase` reports draining.
async fn wait_for_shutdown(mut shutdown: ShutdownWatch, phase: Option<watch::Receiver<Phase>>) {
    let draining = async { phase?.wait_for(|phase| phase.is_draining()).await.ok().map(drop) };
    tokio::select! {
        _ = shutdown.changed() => {}
        Some(()) = draining => {}
    }
}
