//! Tunnels on slow and interrupted lines, on a paused clock.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, header};
use piko_test_support::line::Line;
use piko_tunnel::liveness::delivery::Delivery;
use piko_tunnel::liveness::lifecycle::Event;
use piko_tunnel::session::agent::{AgentSession, Incoming, Siblings};
use piko_tunnel::session::bulk_lanes::BulkLanes;
use piko_tunnel::session::node::{self, Opener};
use piko_tunnel::stream::body::RecvBody;
use piko_tunnel::stream::receive::{ReceiveError, Receiver};
use piko_tunnel::stream::send::{ChunkPosition, Sender};
use piko_tunnel::{SessionError, Settings, TunnelConfig};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

thread_local! {
    static SIBLINGS: Siblings = Siblings::default();
}

fn defaults() -> Settings {
    Settings::from(&TunnelConfig::default())
}

struct Tunnel {
    opener: Opener,
    incoming: mpsc::UnboundedReceiver<Incoming>,
    driver: JoinHandle<SessionError>,
    delivery: oneshot::Receiver<Delivery>,
}

impl Tunnel {
    async fn open(line: &Arc<Line>) -> Tunnel {
        Tunnel::with(line, defaults(), defaults()).await
    }

    async fn with(line: &Arc<Line>, node: Settings, agent: Settings) -> Tunnel {
        let (near, far) = line.pipe();
        let (arrived, incoming) = mpsc::unbounded_channel();
        let (started, delivery) = oneshot::channel();
        tokio::spawn(async move {
            let (mut session, _control) = AgentSession::handshake(far, &agent).await.unwrap();
            SIBLINGS.with(|siblings| session.join(siblings));
            let _ = started.send(session.delivery());
            while let Some(Ok(incoming)) = session.accept().await {
                let _ = arrived.send(incoming);
            }
        });
        let (opener, driver, control) = node::handshake(near, &node).await.unwrap();
        let driver = tokio::spawn(async move {
            let _control = control;
            driver.run().await
        });
        Tunnel { opener, incoming, delivery, driver }
    }

    /// Opens a stream, and returns both ends of its request body and of its response body.
    async fn stream(&mut self, length: Option<usize>) -> [(Sender, Receiver); 2] {
        let headers = HeaderMap::from_iter(length.map(|length| (header::CONTENT_LENGTH, length.into())));
        let mut request = Request::post("http://service/").body(()).unwrap();
        let mut response = Response::new(());
        for sent in [request.headers_mut(), response.headers_mut()] {
            sent.clone_from(&headers);
            self.opener.windows().allow_move(sent);
        }
        let (pending, up) = self.opener.ready().await.unwrap().send_request(request, false).unwrap();
        let Incoming { request, mut respond } = self.incoming.recv().await.unwrap();
        let down =
            Sender::new(respond.send_response(response, false).unwrap(), request.body().windows().clone());
        let (mut head, body) = pending.await.unwrap().into_parts();
        let body = self.opener.windows().receive_message(&mut head.headers, body);
        assert_eq!([request.headers(), &head.headers], [&headers; 2]);
        [(self.opener.sender(up), request.into_body()), (down, body)]
    }

    /// Dials bulk lanes on demand, and returns them as they open.
    fn dial_lanes(&self, line: &Arc<Line>) -> mpsc::UnboundedReceiver<Tunnel> {
        self.dial_lanes_with(line, defaults())
    }

    fn dial_lanes_with(&self, line: &Arc<Line>, settings: Settings) -> mpsc::UnboundedReceiver<Tunnel> {
        let opener = self.opener.clone();
        let line = line.clone();
        let (opened, all) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let lanes = Arc::new(BulkLanes::default());
            tokio::join!(lanes.relieve(&opener), async {
                while !opened.is_closed() {
                    if lanes.wanted().await > lanes.count() {
                        let lane = Tunnel::with(&line, settings.clone(), settings.clone()).await;
                        let registered = lanes.add(lane.opener.clone()).unwrap();
                        let lanes = lanes.clone();
                        let tunnel = opener.clone();
                        tokio::spawn(async move { lanes.split_when_saturated(&registered, &tunnel).await });
                        let _ = opened.send(lane);
                    }
                }
            })
        });
        all
    }

    fn bytes(&self) -> u64 {
        self.opener.windows().own_bytes().iter().sum()
    }
}

/// Sends `length` bytes and then the trailers, and checks whatever arrives.
async fn transfer(
    (mut sender, mut receiver): (Sender, Receiver),
    length: usize,
    trailers: Option<HeaderMap>,
) -> Result<(), ReceiveError> {
    let sent = Bytes::from((0..251).collect::<Vec<u8>>().repeat(length / 251 + 1)).slice(..length);
    let mut left = sent.clone();
    let expected = trailers.clone();
    tokio::spawn(async move {
        sender.data(sent, ChunkPosition::last_if(trailers.is_none())).await?;
        trailers.map_or(Ok(()), |trailers| sender.trailers(trailers))
    });
    while let Some(chunk) = receiver.data().await.transpose()? {
        assert!(chunk == left.split_to(chunk.len()));
        assert!(left.is_empty() || !receiver.is_end_stream());
    }
    assert_eq!((left.len(), receiver.trailers().await?), (0, expected));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn streams_outlive_an_outage_until_the_session_timeout() {
    let line = Line::new(1 << 20);
    let mut tunnel = Tunnel::open(&line).await;
    let [up, down] = tunnel.stream(None).await;
    let state = tunnel.opener.windows().line();
    line.interrupt();
    timeout(16 * SECOND, state.until_suspended()).await.unwrap();
    sleep(100 * SECOND).await;
    line.restore();
    transfer(up, 1000, None).await.unwrap();
    timeout(SECOND, state.until_resumed()).await.unwrap();
    line.interrupt();
    timeout(16 * SECOND, state.until_suspended()).await.expect("an outage is no long round trip");
    assert!(timeout(121 * SECOND, transfer(down, 1000, None)).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn without_a_session_timeout_a_silent_tunnel_closes_at_once() {
    let line = Line::new(1 << 20);
    let tunnel =
        Tunnel::with(&line, Settings { session_timeout: Duration::ZERO, ..defaults() }, defaults()).await;
    line.interrupt();
    assert!(matches!(timeout(16 * SECOND, tunnel.driver).await, Ok(Ok(SessionError::Dead(_)))));
}

#[tokio::test(start_paused = true)]
async fn a_sender_behind_a_deep_buffer_is_not_suspended() {
    let strict = || Settings { session_timeout: Duration::ZERO, ..defaults() };
    let mut tunnel = Tunnel::with(&Line::new(8_000), strict(), strict()).await;
    for direction in tunnel.stream(None).await {
        transfer(direction, 400_000, None).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn delivery_is_pending_until_the_node_has_the_last_byte() {
    for (rate, length) in [(1 << 20, 1), (1_000, 60_000), (8_000, 400_000)] {
        let mut tunnel = Tunnel::open(&Line::new(rate)).await;
        let delivery = (&mut tunnel.delivery).await.unwrap();
        assert!(!delivery.is_pending());
        for _ in 0..2 {
            let [up, down] = tunnel.stream(None).await;
            transfer(up, 1, None).await.unwrap();
            sleep(60 * SECOND).await;
            transfer(down, length, None).await.unwrap();
            assert!(delivery.is_pending(), "{length} bytes");
            sleep(60 * SECOND).await;
            assert!(!delivery.is_pending(), "{length} bytes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_tunnel_has_one_ping_per_interval_of_the_agent() {
    for (node, agent, expected) in [(10, 10, 10), (10, 60, 60), (2, 60, 2)] {
        let [node, agent] =
            [node, agent].map(|seconds| Settings { ping_interval: seconds * SECOND, ..defaults() });
        let tunnel = Tunnel::with(&Line::new(1 << 20), node, agent).await;
        sleep(1000 * expected * SECOND).await;
        let pings = tunnel.bytes() / 34;
        assert!((950..1070).contains(&pings), "{pings} at {expected} s");
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_times_out_for_its_client_but_not_for_the_line() {
    for (length, sent) in [(None, 100_000), (Some(250_000), 20_000)] {
        let line = Line::new(1 << 20);
        let [(mut sender, receiver), _down] = Tunnel::open(&line).await.stream(None).await;
        let body = RecvBody::new(receiver, length);
        let progress = body.progress();
        let reading = tokio::spawn(async move {
            progress.within(Some(10 * SECOND), http_body_util::BodyExt::collect(body)).await.is_some()
        });
        sender.data(vec![0; sent].into(), ChunkPosition::NotLast).await.unwrap();
        sleep(SECOND).await;
        line.interrupt();
        sleep(60 * SECOND).await;
        assert!(!reading.is_finished());
        line.restore();
        assert!(!timeout(12 * SECOND, reading).await.unwrap().unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_moves_only_once_it_delays_another_stream() {
    let line = Line::new(125_000);
    let mut tunnel = Tunnel::open(&line).await;
    let lanes = tunnel.dial_lanes(&line);
    let [_up, down] = tunnel.stream(Some(4 << 20)).await;
    let download = tokio::spawn(transfer(down, 4 << 20, None));
    sleep(5 * SECOND).await;
    assert!(lanes.is_empty());
    let [_keys, echo] = tunnel.stream(None).await;
    sleep(10 * SECOND).await;
    let start = Instant::now();
    transfer(echo, 36, None).await.unwrap();
    assert!(start.elapsed() < SECOND / 30 && !download.is_finished());
    download.await.unwrap().unwrap();
}

/// The sizes make transfers end before, during and after their move.
#[tokio::test(start_paused = true)]
async fn moved_transfers_arrive_whole() {
    for seed in 0..10 {
        let mut rng = StdRng::seed_from_u64(seed);
        let line = Line::new(1 << 20);
        let mut tunnel = Tunnel::open(&line).await;
        let mut lanes = tunnel.dial_lanes(&line);
        let _session = tunnel.stream(None).await;
        let mut running = Vec::new();
        for _ in 0..8 {
            let length = rng.random_range(60_000..1_500_000);
            for direction in tunnel.stream(rng.random::<bool>().then_some(length)).await {
                let trailers = rng.random::<bool>().then(|| HeaderMap::from_iter([(header::ETAG, 7.into())]));
                running.push(tokio::spawn(transfer(direction, length, trailers)));
            }
        }
        for transfer in running {
            timeout(60 * SECOND, transfer)
                .await
                .unwrap()
                .unwrap()
                .unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        }
        let moved: u64 = std::iter::from_fn(|| lanes.try_recv().ok()).map(|lane| lane.bytes()).sum();
        assert!(moved > 500_000, "seed {seed}: {moved} bytes");
    }
}

/// Runs transfers in one direction to their end, beside a session. Returns the number of lanes that have carried a part.
async fn lanes_used(line: &Arc<Line>, direction: usize, transfers: usize, uses_bbr: bool) -> usize {
    let settings = Settings { uses_bbr: Arc::new(uses_bbr.into()), ..defaults() };
    let mut tunnel = Tunnel::with(line, settings.clone(), settings.clone()).await;
    let mut lanes = tunnel.dial_lanes_with(line, settings);
    let _session = tunnel.stream(None).await;
    let mut running = Vec::new();
    let mut idle_directions = Vec::new();
    for _ in 0..transfers {
        let mut directions = Vec::from(tunnel.stream(None).await);
        let trailers = HeaderMap::from_iter([(header::ETAG, 7.into())]);
        running.push(tokio::spawn(transfer(directions.remove(direction), 8 << 20, Some(trailers))));
        idle_directions.push(directions);
    }
    for transfer in running {
        timeout(600 * SECOND, transfer).await.unwrap().unwrap().unwrap();
    }
    std::iter::from_fn(|| lanes.try_recv().ok()).filter(|lane| lane.bytes() > 100_000).count()
}

#[tokio::test(start_paused = true)]
async fn transfers_on_a_full_line_share_one_lane() {
    for (direction, uses_bbr) in [(0, false), (1, false), (1, true)] {
        assert_eq!(lanes_used(&Line::shared(1 << 20), direction, 4, uses_bbr).await, 1);
    }
}

/// Each connection has the same rate here, as it does under random loss or with small socket buffers.
#[tokio::test(start_paused = true)]
async fn transfers_spread_over_lanes_while_the_line_has_room() {
    for (direction, uses_bbr) in [(0, false), (1, false), (1, true)] {
        assert_eq!(lanes_used(&Line::new(1 << 20), direction, 4, uses_bbr).await, 4);
    }
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_a_bulk_lane_fails_its_transfer_and_nothing_else() {
    let line = Line::new(125_000);
    let mut tunnel = Tunnel::open(&line).await;
    let mut lanes = tunnel.dial_lanes(&line);
    let [_up, down] = tunnel.stream(None).await;
    let [keys, _echo] = tunnel.stream(None).await;
    let download = tokio::spawn(transfer(down, 4 << 20, None));
    sleep(15 * SECOND).await;
    lanes.try_recv().unwrap().driver.abort();
    assert!(download.await.unwrap().is_err());
    transfer(keys, 36, None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_movable_body_is_held_to_its_length() {
    let mut tunnel = Tunnel::open(&Line::new(1 << 20)).await;
    for sent in [0, 99_999, 100_001] {
        for direction in tunnel.stream(Some(100_000)).await {
            assert!(transfer(direction, sent, None).await.is_err(), "{sent} bytes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn old_data_does_not_satisfy_a_probe() {
    let line = Line::new(1 << 20);
    let mut tunnel = Tunnel::open(&line).await;
    let [_up, (mut sender, mut receiver)] = tunnel.stream(None).await;
    let state = tunnel.opener.windows().line();
    sender.data(Bytes::from_static(b"old"), ChunkPosition::NotLast).await.unwrap();
    state.send(Event::Probe(SECOND));
    receiver.data().await.unwrap().unwrap();
    line.interrupt();
    timeout(2 * SECOND, state.until_suspended()).await.unwrap();
}
