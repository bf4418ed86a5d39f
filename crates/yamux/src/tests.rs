//! A session against a scripted agent, frame by frame.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use piko_tunnel::limits::STALLED_AFTER;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_tunnel::{Settings, TunnelConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::Connection;
use crate::error::Error;
use crate::frame::{ACK, Decoder, FIN, HEADER_LEN, Header, INTERNAL_ERROR, NORMAL, RST, SYN};
use crate::limits::{MAX_UNACKNOWLEDGED, MAX_UNSOLICITED, PING_AFTER, WINDOW, WINDOW_WAIT_AFTER_FIN};
use crate::session::{Session, Stream};

const FULL: usize = WINDOW as usize;
/// A sleep of this length lets all tasks run until they wait, since the clock is paused.
const MOMENT: Duration = Duration::from_millis(10);

struct Agent {
    io: DuplexStream,
    session: Arc<Session>,
    settings: Settings,
    round_trip: RoundTrip,
    connection: JoinHandle<Result<(), Error>>,
}

impl Agent {
    /// Connects with a budget of two windows.
    fn connect() -> Agent {
        let (io, node) = tokio::io::duplex(4 << 20);
        let session = Session::new(2 * FULL);
        let round_trip = RoundTrip::default();
        let settings = Settings::from(&TunnelConfig::default());
        let connection = Connection::new(Box::new(node), session.clone(), &settings, round_trip.clone());
        Agent { io, session, settings, round_trip, connection: tokio::spawn(connection.run()) }
    }

    async fn send(&mut self, header: Header) {
        let mut bytes = Vec::new();
        header.encode(&mut bytes);
        self.io.write_all(&bytes).await.unwrap();
    }

    async fn send_data(&mut self, id: u32, data: &[u8]) {
        self.send(Header::data(id, data.len() as u32)).await;
        self.io.write_all(data).await.unwrap();
    }

    /// Returns the next frame's header, and skips its payload.
    async fn recv(&mut self) -> Header {
        let mut decoder = Decoder::default();
        let mut bytes = vec![0; HEADER_LEN];
        self.io.read_exact(&mut bytes).await.unwrap();
        if let Some((header, _)) = decoder.decode(&mut &bytes[..]).unwrap() {
            return header;
        }
        let mut payload = vec![0; u32::from_be_bytes(bytes[8..].try_into().unwrap()) as usize];
        self.io.read_exact(&mut payload).await.unwrap();
        decoder.decode(&mut &payload[..]).unwrap().unwrap().0
    }

    async fn is_silent(&mut self) -> bool {
        timeout(MOMENT, self.recv()).await.is_err()
    }

    async fn accept(&mut self) -> (Stream, u32) {
        let opening = tokio::spawn(self.session.clone().open());
        let id = self.recv().await.stream;
        self.send(Header::signal(id, ACK)).await;
        (opening.await.unwrap().unwrap(), id)
    }

    async fn error(self) -> Error {
        self.connection.await.unwrap().unwrap_err()
    }
}

#[tokio::test(start_paused = true)]
async fn the_service_may_speak_first_and_each_direction_ends_alone() {
    let mut agent = Agent::connect();
    let (mut stream, id) = agent.accept().await;
    agent.send_data(id, b"hello").await;
    agent.send(Header::signal(id, FIN)).await;
    let mut greeting = String::new();
    stream.read_to_string(&mut greeting).await.unwrap();
    assert_eq!(greeting, "hello");
    stream.write_all(b"bye").await.unwrap();
    stream.shutdown().await.unwrap();
    drop(stream);
    assert_eq!([agent.recv().await, agent.recv().await], [Header::data(id, 3), Header::signal(id, FIN)]);
    assert!(agent.is_silent().await, "a complete stream is not reset");
}

#[tokio::test(start_paused = true)]
async fn writes_fail_once_an_agent_has_closed_and_stopped_reading() {
    let mut agent = Agent::connect();
    let (mut stream, id) = agent.accept().await;
    stream.write_all(&vec![0; FULL]).await.unwrap();
    let wait = 2 * WINDOW_WAIT_AFTER_FIN;
    assert!(timeout(wait, stream.write_all(b"x")).await.is_err(), "a slow reader only blocks");
    agent.send_data(id, b"too large").await;
    agent.send(Header::signal(id, FIN)).await;
    for _ in 0..4 {
        assert!(timeout(WINDOW_WAIT_AFTER_FIN / 2, stream.write_all(b"x")).await.is_err());
        agent.send(Header::window_update(id, 1)).await;
        stream.write_all(b"x").await.expect("the agent still reads");
    }
    let error = timeout(wait, stream.write_all(b"x")).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::BrokenPipe);
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert_eq!(response, "too large");
}

#[tokio::test(start_paused = true)]
async fn resets_are_not_clean_ends() {
    let mut agent = Agent::connect();
    let (mut stream, id) = agent.accept().await;
    agent.send_data(id, b"half").await;
    agent.send(Header::signal(id, RST)).await;
    let mut read = Vec::new();
    assert_eq!(stream.read_to_end(&mut read).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(read, b"half");
    drop(stream);

    let (stream, id) = agent.accept().await;
    agent.send(Header::signal(id, FIN)).await;
    sleep(MOMENT).await;
    drop(stream);
    assert_eq!(agent.recv().await, Header::signal(id, RST));
}

#[tokio::test(start_paused = true)]
async fn windows_limit_both_directions() {
    let mut agent = Agent::connect();
    let (mut stream, id) = agent.accept().await;
    stream.write_all(&vec![0; FULL]).await.unwrap();
    assert!(timeout(MOMENT, stream.write_all(b"x")).await.is_err());
    agent.send(Header::window_update(id, 1)).await;
    stream.write_all(b"x").await.unwrap();
    let mut sent = 0;
    while sent <= WINDOW {
        sent += agent.recv().await.length;
    }
    assert_eq!(sent, WINDOW + 1);

    agent.send_data(id, &vec![0; FULL]).await;
    assert!(agent.is_silent().await, "unread data is not granted again");
    stream.read_exact(&mut vec![0; FULL]).await.unwrap();
    assert_eq!(agent.recv().await, Header::window_update(id, WINDOW));
}

#[tokio::test(start_paused = true)]
async fn go_away_refuses_new_streams_and_keeps_accepted_ones() {
    let mut agent = Agent::connect();
    let (mut stream, id) = agent.accept().await;
    let in_backlog = tokio::spawn(agent.session.clone().open());
    let unaccepted = agent.recv().await.stream;
    agent.send(Header::go_away(NORMAL)).await;
    for refused in [in_backlog.await.unwrap(), agent.session.clone().open().await] {
        assert_eq!(refused.err().unwrap().kind(), ErrorKind::ConnectionRefused);
    }
    assert_eq!(agent.recv().await, Header::signal(unaccepted, RST));
    agent.send_data(id, b"!").await;
    assert_eq!(stream.read_u8().await.unwrap(), b'!');
}

#[tokio::test(start_paused = true)]
async fn the_backlog_is_bounded() {
    let mut agent = Agent::connect();
    let open = |_| tokio::spawn(agent.session.clone().open());
    let _opening: Vec<_> = (0..=MAX_UNACKNOWLEDGED).map(open).collect();
    for _ in 0..MAX_UNACKNOWLEDGED {
        assert!(agent.recv().await.has(SYN));
    }
    assert!(agent.is_silent().await);
    agent.send(Header::signal(2, ACK)).await;
    assert!(agent.recv().await.has(SYN));
}

#[tokio::test(start_paused = true)]
async fn closing_resets_streams_and_makes_the_agent_reconnect() {
    let mut agent = Agent::connect();
    let (_stream, id) = agent.accept().await;
    agent.session.mux.lock().close();
    let last = [agent.recv().await, agent.recv().await];
    assert_eq!(last, [Header::signal(id, RST), Header::go_away(INTERNAL_ERROR)]);
    agent.connection.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn pings_are_acknowledged_and_find_a_dead_agent() {
    let mut agent = Agent::connect();
    agent.send(Header::ping(SYN, 7)).await;
    assert_eq!(agent.recv().await, Header::ping(ACK, 7));
    let ping = agent.recv().await;
    agent.send(Header::ping(ACK, ping.length)).await;
    let (mut stream, _) = agent.accept().await;
    assert!(agent.round_trip.last().is_some());

    let start = Instant::now();
    let limit = PING_AFTER + agent.settings.ping_timeout;
    stream.write_all(b"request").await.unwrap();
    assert!(matches!(agent.error().await, Error::Dead(_)));
    assert_eq!(start.elapsed().as_secs(), limit.as_secs(), "unacknowledged data causes an early ping");
}

#[tokio::test(start_paused = true)]
async fn stalled_streams_are_evicted_down_to_the_budget() {
    let mut agent = Agent::connect();
    let mut streams = Vec::new();
    for _ in 0..3 {
        let (stream, id) = agent.accept().await;
        agent.send_data(id, &vec![0; FULL]).await;
        agent.send(Header::signal(id, FIN)).await;
        sleep(MOMENT).await;
        streams.push(stream);
    }
    let start = Instant::now();
    assert_eq!(agent.recv().await, Header::signal(2, RST));
    assert!(start.elapsed() >= STALLED_AFTER - 3 * MOMENT);
    assert_eq!(agent.settings.stalled.load(Relaxed), 1);
    assert!(streams[0].read_to_end(&mut Vec::new()).await.is_err(), "lost data is an error despite FIN");
    assert_eq!(streams[1].read_to_end(&mut Vec::new()).await.unwrap(), FULL);
}

#[tokio::test(start_paused = true)]
async fn streams_that_the_agent_opens_are_reset() {
    let mut agent = Agent::connect();
    agent.send(Header::signal(1, SYN)).await;
    agent.send_data(1, b"ignored").await;
    assert_eq!(agent.recv().await, Header::signal(1, RST));
    for n in 1..=MAX_UNSOLICITED {
        agent.send(Header::signal(2 * n + 1, SYN)).await;
    }
    assert!(matches!(agent.error().await, Error::Flood));
}

#[tokio::test(start_paused = true)]
async fn protocol_violations_end_the_connection() {
    let mut agent = Agent::connect();
    agent.io.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
    assert!(matches!(agent.error().await, Error::Malformed { version: b'G', kind: b'E' }));

    let mut agent = Agent::connect();
    let (_stream, id) = agent.accept().await;
    agent.send_data(id, &vec![0; FULL]).await;
    agent.send_data(id, b"x").await;
    assert!(matches!(agent.error().await, Error::WindowExceeded(2)));

    let mut agent = Agent::connect();
    let (_stream, id) = agent.accept().await;
    agent.send(Header::window_update(id, u32::MAX)).await;
    assert!(matches!(agent.error().await, Error::WindowOverflow(2)));
}

/// A frozen agent accepts no stream. The node retries its requests only if the tunnel counts as lost.
#[tokio::test(start_paused = true)]
async fn a_request_on_a_stream_that_was_never_accepted_awaits_its_response() {
    let agent = Agent::connect();
    let mut stream = agent.session.clone().open().await.unwrap();
    assert!(!agent.session.mux.lock().awaits_response());
    stream.write_all(b"GET / HTTP/1.1").await.unwrap();
    assert!(agent.session.mux.lock().awaits_response());
}
