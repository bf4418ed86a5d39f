//! Flow control tests: stalled readers do not block others, memory stays bounded, and high-latency links are saturated.
//! Both ends run over an in-memory pipe, with the clock paused where timing matters.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use h2::{Reason, SendStream};
use http::{Request, Response};
use piko_tunnel::session::agent::{AgentSession, Incoming};
use piko_tunnel::session::node;
use piko_tunnel::session::node::Opener;
use piko_tunnel::stream::receive::{ReceiveError, Receiver};
use piko_tunnel::stream::send::{ChunkPosition, Sender};
use piko_tunnel::{Settings, TunnelConfig, limits};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const MIB: usize = 1 << 20;

fn settings() -> Settings {
    Settings {
        stream_window: 8 << 20,
        connection_window: 32 << 20,
        stall_timeout: None,
        ping_interval: Duration::from_secs(10),
        ping_timeout: Duration::from_secs(5),
        ..Settings::from(&TunnelConfig::default())
    }
}

/// Starts both ends of a tunnel. Streams opened with the returned opener arrive on the returned channel.
async fn tunnel(
    near: DuplexStream,
    far: DuplexStream,
    settings: &Settings,
) -> (Opener, mpsc::Receiver<Incoming>) {
    let (arrived, incoming) = mpsc::channel(10_000);
    let agents = settings.clone();
    tokio::spawn(async move {
        let (mut session, _control) = AgentSession::handshake(far, &agents).await.unwrap();
        while let Some(Ok(incoming)) = session.accept().await {
            let _ = arrived.send(incoming).await;
        }
    });
    let (opener, driver, control) = node::handshake(near, settings).await.unwrap();
    tokio::spawn(async move {
        let _control = control;
        driver.run().await
    });
    (opener, incoming)
}

async fn open(opener: &Opener, end: bool) -> (h2::client::ResponseFuture, SendStream<Bytes>) {
    let mut sender: SendRequest<Bytes> = opener.ready().await.unwrap();
    let mut request = Request::new(());
    *request.uri_mut() = "http://service/".parse().unwrap();
    sender.send_request(request, end).unwrap()
}

/// Sends `bytes` bytes, stopping early if the stream closes. Returns the number sent.
async fn send_all(mut stream: Sender, mut bytes: usize) -> usize {
    let chunk = Bytes::from(vec![b'x'; 64 << 10]);
    let all = bytes;
    while bytes > 0 {
        let chunk = chunk.slice(..chunk.len().min(bytes));
        let len = chunk.len();
        if stream.data(chunk, ChunkPosition::last_if(bytes == len)).await.is_err() {
            break;
        }
        bytes -= len;
    }
    all - bytes
}

async fn read_all(receiver: &mut Receiver) -> Result<usize, ReceiveError> {
    let mut read = 0;
    while let Some(chunk) = receiver.data().await {
        read += chunk?.len();
    }
    Ok(read)
}

/// Responds to every request with a body of `bytes` bytes.
fn serve(mut incoming: mpsc::Receiver<Incoming>, bytes: usize) {
    tokio::spawn(async move {
        while let Some(Incoming { request, mut respond }) = incoming.recv().await {
            tokio::spawn(async move {
                let stream = respond.send_response(Response::new(()), false).unwrap();
                send_all(Sender::new(stream, request.body().windows().clone()), bytes).await
            });
        }
    });
}

async fn download(opener: &Opener) -> Receiver {
    let (response, _upload) = open(opener, true).await;
    opener.windows().receive(response.await.unwrap().into_body())
}

#[tokio::test(start_paused = true)]
async fn stalled_downloads_do_not_block_other_streams() {
    let (near, far) = duplex(64 << 10);
    let (opener, incoming) = tunnel(near, far, &settings()).await;
    serve(incoming, 64 * MIB);
    let mut stalled = Vec::new();
    for n in 0..200 {
        stalled.push(download(&opener).await);
        sleep(Duration::from_millis(100)).await;
        if n % 40 == 0 {
            let read =
                timeout(Duration::from_secs(60), async { read_all(&mut download(&opener).await).await });
            assert_eq!(read.await.expect("others are served").unwrap(), 64 * MIB, "with {n} stalled");
        }
    }
    assert!(opener.windows().held() <= 32 << 20, "{} bytes are held", opener.windows().held());
    assert_eq!(opener.windows().stalled(), 0, "windows got smaller instead");
}

#[tokio::test(start_paused = true)]
async fn stalled_uploads_do_not_block_other_streams() {
    let (near, far) = duplex(64 << 10);
    let (opener, mut incoming) = tunnel(near, far, &settings()).await;
    let mut unread = Vec::new();
    for _ in 0..40 {
        let (_response, upload) = open(&opener, false).await;
        tokio::spawn(send_all(opener.sender(upload), 64 * MIB));
        unread.push((incoming.recv().await.unwrap(), _response));
        sleep(Duration::from_millis(100)).await;
    }
    let (_response, upload) = open(&opener, false).await;
    let sent = tokio::spawn(send_all(opener.sender(upload), 64 * MIB));
    let mut request = incoming.recv().await.unwrap().request.into_body();
    let read = timeout(Duration::from_secs(60), read_all(&mut request)).await;
    assert_eq!(read.expect("others are served").unwrap(), 64 * MIB);
    assert_eq!(sent.await.unwrap(), 64 * MIB);
}

#[tokio::test(start_paused = true)]
async fn the_costliest_stalled_stream_is_evicted_when_over_budget() {
    let (near, far) = duplex(64 << 10);
    let settings = Settings { connection_window: 1 << 20, ..settings() };
    let (opener, incoming) = tunnel(near, far, &settings).await;
    serve(incoming, 64 * MIB);
    // This stream buffers a full window, and for the longest time.
    let mut worst = download(&opener).await;
    sleep(Duration::from_secs(60)).await;
    let stall_watch = worst.stalled();
    // A slow but active reader may buffer just as much.
    let mut slow = download(&opener).await;
    let reading = tokio::spawn(async move {
        while let Some(chunk) = slow.data().await {
            chunk?;
            sleep(Duration::from_secs(1)).await;
        }
        Ok::<_, ReceiveError>(())
    });
    let mut others = Vec::new();
    while opener.windows().stalled() == 0 {
        assert!(others.len() < 200, "no stream was evicted");
        others.push(download(&opener).await);
        sleep(Duration::from_secs(2)).await;
    }
    timeout(Duration::from_secs(1), stall_watch.wait()).await.expect("its owner is notified");
    let error = worst.data().await.unwrap().unwrap_err();
    assert!(error.is_stalled() && error.reset_reason() == Reason::ENHANCE_YOUR_CALM, "{error}");
    assert!(!reading.is_finished(), "a slow reader is not stalled");
    // Eviction stops at three quarters of the budget.
    assert!(opener.windows().stalled() < others.len() as u64 / 2);
}

#[tokio::test(start_paused = true)]
async fn stalled_streams_time_out_but_idle_ones_do_not() {
    let (near, far) = duplex(64 << 10);
    let settings = Settings { stall_timeout: Some(Duration::from_secs(60)), ..settings() };
    let (opener, mut incoming) = tunnel(near, far, &settings).await;
    let mut served = Vec::new();
    let mut request_bytes = async |bytes: usize| {
        let (response, _upload) = open(&opener, true).await;
        let mut respond = incoming.recv().await.unwrap().respond;
        let stream = respond.send_response(Response::new(()), false).unwrap();
        let receiver = opener.windows().receive(response.await.unwrap().into_body());
        let mut stream = stream;
        stream.send_data(vec![0; bytes].into(), false).unwrap();
        served.push((stream, respond));
        receiver
    };
    let mut stalled = request_bytes(1000).await;
    let mut bytes = request_bytes(1000).await;
    let mut events = request_bytes(10).await;
    bytes.extend_timeout();
    assert_eq!(events.data().await.unwrap().unwrap().len(), 10);
    let silent = timeout(Duration::from_secs(100), events.data()).await;
    assert!(silent.is_err(), "an idle event stream stays open");
    assert!(stalled.data().await.unwrap().unwrap_err().is_stalled());
    assert_eq!(bytes.data().await.unwrap().unwrap().len(), 1000, "a pager may pause for ten minutes");
    // The sender sees the reset as soon as the receiver is dropped.
    drop(stalled);
    let (stream, _respond) = &mut served[0];
    let reset = timeout(Duration::from_secs(1), poll_fn(|cx| stream.poll_reset(cx))).await;
    assert_eq!(reset.unwrap().unwrap(), Reason::CANCEL);
    let _ = timeout(Duration::from_millis(1), bytes.data()).await;
    served[2].0.send_data(vec![0; 5].into(), false).unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(events.data().await.unwrap().unwrap().len(), 5, "the wait for data is no stall");
}

/// A stream that has carried more than the new window, but too little for a WINDOW_UPDATE, is left with a negative one
/// (RFC 9113, section 6.9.2). No further DATA can arrive to prompt the update.
#[tokio::test(start_paused = true)]
async fn a_quiet_stream_continues_after_the_windows_shrink() {
    const CARRIED: usize = 80_000;
    let (near, far) = duplex(64 << 10);
    let settings = Settings { connection_window: 1 << 20, ..settings() };
    let (opener, mut incoming) = tunnel(near, far, &settings).await;
    let mut both_directions = async || {
        let (response, upload) = open(&opener, false).await;
        let Incoming { request, mut respond } = incoming.recv().await.unwrap();
        let download = respond.send_response(Response::new(()), false).unwrap();
        let response = opener.windows().receive(response.await.unwrap().into_body());
        [(upload, request.into_body()), (download, response)]
    };
    let mut quiet = both_directions().await;
    for (sender, receiver) in &mut quiet {
        sender.send_data(vec![0; CARRIED].into(), false).unwrap();
        let mut read = 0;
        while read < CARRIED {
            read += receiver.data().await.unwrap().unwrap().len();
        }
    }
    let mut unread = Vec::new();
    for _ in 0..40 {
        for (mut sender, receiver) in both_directions().await {
            sender.send_data(vec![0; 16 << 10].into(), false).unwrap();
            unread.push((sender, receiver));
        }
    }
    sleep(Duration::from_secs(15)).await;
    for (sender, receiver) in &mut quiet {
        sender.reserve_capacity(MIB);
        assert!(sender.capacity() < CARRIED / 2, "the window did not shrink: {}", sender.capacity());
        sender.send_data(Bytes::from_static(b"next"), false).unwrap();
        let next = timeout(Duration::from_secs(5), receiver.data()).await;
        assert_eq!(next.expect("the stream is not frozen").unwrap().unwrap(), "next");
    }
}

/// By default, h2 counts in-flight frames for reset streams as errors and closes the connection after 1,024.
#[tokio::test(start_paused = true)]
async fn clients_that_abort_their_downloads_together_do_not_end_the_tunnel() {
    let (near, far) = delayed(Duration::from_millis(50)).await;
    let (opener, mut incoming) = tunnel(near, far, &settings()).await;
    tokio::spawn(async move {
        while let Some(Incoming { mut respond, .. }) = incoming.recv().await {
            let mut stream = respond.send_response(Response::new(()), false).unwrap();
            tokio::spawn(async move {
                // All of this is sent before the agent sees the resets, which the clients send on receiving the head.
                for last in (0..20).rev() {
                    sleep(Duration::from_millis(2)).await;
                    stream.send_data(Bytes::from_static(b"piece"), last == 0).unwrap();
                }
            });
        }
    });
    drop(join_all((0..200).map(|_| download(&opener))).await);
    // This response arrives after all the frames that were in flight.
    let read = timeout(Duration::from_secs(5), async { read_all(&mut download(&opener).await).await });
    assert_eq!(read.await.expect("the tunnel is still open").unwrap(), 100);
}

#[tokio::test(start_paused = true)]
async fn one_stream_fills_a_link_of_100_ms() {
    let (near, far) = delayed(Duration::from_millis(50)).await;
    let (opener, incoming) = tunnel(near, far, &settings()).await;
    serve(incoming, 128 * MIB);
    let start = Instant::now();
    assert_eq!(read_all(&mut download(&opener).await).await.unwrap(), 128 * MIB);
    let rate = (128 * MIB * 8) as f64 / start.elapsed().as_secs_f64() / 1e6;
    assert!(rate >= 200.0, "{rate:.0} Mbit/s");
}

#[tokio::test(start_paused = true)]
async fn an_upload_fills_a_link_of_100_ms_too() {
    let (near, far) = delayed(Duration::from_millis(50)).await;
    let (opener, mut incoming) = tunnel(near, far, &settings()).await;
    let (_response, upload) = open(&opener, false).await;
    tokio::spawn(send_all(opener.sender(upload), 128 * MIB));
    let incoming = incoming.recv().await.unwrap();
    let start = Instant::now();
    assert_eq!(read_all(&mut incoming.request.into_body()).await.unwrap(), 128 * MIB);
    let rate = (128 * MIB * 8) as f64 / start.elapsed().as_secs_f64() / 1e6;
    assert!(rate >= 200.0, "{rate:.0} Mbit/s");
}

#[tokio::test(start_paused = true)]
async fn a_blocked_stream_does_not_hoard_the_connection_window() {
    // The peer's connection window is tiny, and one stream's window is exhausted.
    let (near, far) = duplex(MIB);
    let peer = tokio::spawn(async move {
        let mut server = h2::server::Builder::new();
        server.initial_window_size(64 << 10).initial_connection_window_size(128 << 10);
        let mut connection = server.handshake::<_, Bytes>(far).await.unwrap();
        let mut shut = Vec::new();
        while let Some(accepted) = connection.accept().await {
            let (request, mut respond) = accepted.unwrap();
            if request.uri().path().ends_with("/control") {
                shut.push((respond.send_response(Response::new(()), false).unwrap(), request.into_body()));
                continue;
            }
            let stream = respond.send_response(Response::new(()), false).unwrap();
            if shut.len() == 1 {
                // This stream is never read.
                shut.push((stream, request.into_body()));
                continue;
            }
            tokio::spawn(async move {
                let mut stream = stream;
                let mut body = request.into_body();
                while let Some(Ok(chunk)) = body.data().await {
                    body.flow_control().release_capacity(chunk.len()).unwrap();
                }
                stream.send_data(Bytes::new(), true).unwrap();
            });
        }
    });
    let (opener, driver, _control) = node::handshake(near, &settings()).await.unwrap();
    tokio::spawn(driver.run());
    let (shut, upload) = open(&opener, false).await;
    let shut = (shut.await.unwrap(), tokio::spawn(send_all(opener.sender(upload), 4 * MIB)));
    let (response, upload) = open(&opener, false).await;
    let sent = timeout(Duration::from_secs(10), send_all(opener.sender(upload), 4 * MIB)).await;
    assert_eq!(sent.expect("the other stream's upload continues"), 4 * MIB);
    assert_eq!(response.await.unwrap().status(), 200);
    assert!(!shut.1.is_finished());
    peer.abort();
}

/// PING acknowledgments queue behind earlier data, which must not make either end consider the tunnel dead.
#[tokio::test(start_paused = true)]
async fn a_busy_tunnel_on_a_slow_link_stays_alive() {
    let (near, far) = slow(256 << 10).await;
    let (opener, incoming) = tunnel(near, far, &settings()).await;
    serve(incoming, 2 * MIB);
    let downloads = (0..10).map(async |_| read_all(&mut download(&opener).await).await);
    for read in join_all(downloads).await {
        assert_eq!(read.unwrap(), 2 * MIB);
    }
}

#[tokio::test(start_paused = true)]
async fn bulk_transfers_on_a_slow_link_barely_delay_a_new_response() {
    let (near, far) = slow(16 << 10).await;
    let (opener, incoming) = tunnel(near, far, &settings()).await;
    serve(incoming, 64 * MIB);
    for _ in 0..6 {
        let mut transfer = download(&opener).await;
        tokio::spawn(async move { read_all(&mut transfer).await });
    }
    sleep(Duration::from_secs(30)).await;
    let requested = Instant::now();
    download(&opener).await.data().await.unwrap().unwrap();
    // Head and body each wait for one frame of every transfer. With frames of 64 KiB, that is 12 s of the paused clock.
    assert!(requested.elapsed() < Duration::from_secs(3), "{:?}", requested.elapsed());
}

#[tokio::test(start_paused = true)]
async fn bidirectional_transfers_do_not_deadlock() {
    for capacity in [4 << 10, 16 << 10, 64 << 10, 100_000, 256 << 10] {
        let (near, far) = duplex(capacity);
        let (opener, mut incoming) = tunnel(near, far, &settings()).await;
        let mut bodies = Vec::new();
        let mut senders = Vec::new();
        for _ in 0..4 {
            let (response, upload) = open(&opener, false).await;
            let Incoming { request, mut respond } = incoming.recv().await.unwrap();
            let response_body = respond.send_response(Response::new(()), false).unwrap();
            senders
                .extend([upload, response_body].map(|stream| send_all(Sender::unmetered(stream), 8 * MIB)));
            bodies
                .extend([request.into_body(), opener.windows().receive(response.await.unwrap().into_body())]);
        }
        let (_, read) = tokio::join!(join_all(senders), join_all(bodies.iter_mut().map(read_all)));
        for read in read {
            assert_eq!(read.map_err(|e| e.to_string()), Ok(8 * MIB), "with a pipe of {capacity} bytes");
        }
    }
}

/// Returns the ends of a link that carries 64 KiB/s each way, behind a buffer of `capacity` bytes.
async fn slow(capacity: usize) -> (DuplexStream, DuplexStream) {
    let (near, near_end) = duplex(capacity);
    let (far, far_end) = duplex(capacity);
    let (from_near, to_near) = split(near_end);
    let (from_far, to_far) = split(far_end);
    tokio::spawn(throttle(from_near, to_far));
    tokio::spawn(throttle(from_far, to_near));
    (near, far)
}

async fn throttle(mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
    let mut buffer = [0; 4 << 10];
    while let Ok(n @ 1..) = from.read(&mut buffer).await {
        sleep(Duration::from_secs(1) * n as u32 / (64 << 10)).await;
        if to.write_all(&buffer[..n]).await.is_err() {
            return;
        }
    }
}

/// Returns the ends of a link with a one-way latency of `delay` and unlimited buffering.
async fn delayed(delay: Duration) -> (DuplexStream, DuplexStream) {
    let (near, near_end) = duplex(256 << 10);
    let (far, far_end) = duplex(256 << 10);
    let (mut from_near, mut to_near) = split(near_end);
    let (mut from_far, mut to_far) = split(far_end);
    tokio::spawn(async move { copy_delayed(&mut from_near, &mut to_far, delay).await });
    tokio::spawn(async move { copy_delayed(&mut from_far, &mut to_near, delay).await });
    (near, far)
}

async fn copy_delayed(
    from: &mut (impl tokio::io::AsyncRead + Unpin),
    to: &mut (impl tokio::io::AsyncWrite + Unpin),
    delay: Duration,
) {
    let (sent, mut arriving) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let read = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(n @ 1..) = from.read(&mut buffer).await {
            let _ = sent.send((Instant::now() + delay, buffer[..n].to_vec()));
        }
    };
    let write = async move {
        while let Some((at, data)) = arriving.recv().await {
            sleep_until(at).await;
            if to.write_all(&data).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}

#[test]
fn idle_tunnel_state_stays_small() {
    // These sizes leave out 24 KiB of h2's buffers, and the boxed connection.
    let max = [
        (size_of::<node::Driver<DuplexStream>>(), 24),
        (size_of::<AgentSession<DuplexStream>>(), 72),
        (size_of::<Opener>(), 48),
    ];
    assert!(max.iter().all(|(size, max)| size <= max), "{max:?}");
    // These bound the state of each stream.
    assert!(size_of::<Receiver>() <= 112);
    assert!(limits::START_WINDOW as usize <= MIB / 4);
}
