//! A minimal agent for Go Piko's protocol, which can also send frames that a real one never does.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use futures_util::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_util::task::AbortOnDropHandle;

use crate::{eventually, within};

/// Frame type: stream data.
pub const DATA: u8 = 0;
/// Frame type: a window increment, or only flags.
pub const WINDOW_UPDATE: u8 = 1;
/// Frame type: a ping or its reply.
pub const PING: u8 = 2;
/// Frame type: the sender takes no more streams.
pub const GO_AWAY: u8 = 3;
/// Flag: opens a stream, or requests a ping reply.
pub const SYN: u16 = 1;
const ACK: u16 = 2;
const FIN: u16 = 4;
const RST: u16 = 8;
const WINDOW: usize = 256 << 10;

type Frames = mpsc::UnboundedSender<Vec<u8>>;

/// One listener, which forwards each stream to a TCP service. Dropping it closes its connection abruptly.
pub struct GoAgent {
    frames: Frames,
    state: Arc<State>,
    task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct State {
    opened: AtomicUsize,
    resets: AtomicUsize,
    is_refusing: AtomicBool,
    go_away: OnceLock<u32>,
}

struct Stream {
    /// `None` after the node's FIN.
    data: Option<mpsc::UnboundedSender<Vec<u8>>>,
    window: Arc<Semaphore>,
    _task: AbortOnDropHandle<()>,
}

/// Encodes a frame header.
pub fn header(kind: u8, flags: u16, stream: u32, length: u32) -> Vec<u8> {
    [&[0, kind][..], &flags.to_be_bytes()[..], &stream.to_be_bytes()[..], &length.to_be_bytes()[..]].concat()
}

/// Sends an upgrade request. Each line of `headers` ends in CRLF.
///
/// # Errors
/// Returns the status and the JSON `error` as Go's client reports them, such as `401: invalid token`.
pub async fn upgrade(addr: SocketAddr, path: &str, headers: &str) -> Result<TcpStream, String> {
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let request = format!("GET {path} HTTP/1.1\r\nhost: {addr}\r\nconnection: Upgrade\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await?.to_ascii_lowercase().into());
        }
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        let mut body = vec![0; length.unwrap_or_default()];
        stream.read_exact(&mut body).await?;
        std::io::Result::Ok((stream, head, body))
    };
    let (stream, head, body) = within("the upgrade", exchange).await.map_err(|e| e.to_string())?;
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    match head.split(' ').nth(1).unwrap_or_default() {
        "101" => Ok(stream),
        status => Err(format!("{status}: {}", body["error"].as_str().unwrap_or_default())),
    }
}

impl GoAgent {
    /// Listens on `endpoint`, which is the rest of the URL. Each line of `headers` ends in CRLF.
    ///
    /// # Errors
    /// As for [`upgrade`].
    pub async fn listen(
        node: SocketAddr,
        endpoint: &str,
        headers: &str,
        service: SocketAddr,
    ) -> Result<GoAgent, String> {
        let key = "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-version: 13";
        let headers = format!("upgrade: websocket\r\n{key}\r\n{headers}");
        let stream = upgrade(node, &format!("/piko/v1/upstream/{endpoint}"), &headers).await?;
        let socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
        let (frames, queued) = mpsc::unbounded_channel();
        let state = Arc::<State>::default();
        let task = tokio::spawn(run(socket, frames.clone(), queued, state.clone(), service));
        Ok(GoAgent { frames, state, task: AbortOnDropHandle::new(task) })
    }

    /// Sends bytes as they are.
    pub fn send(&self, bytes: Vec<u8>) {
        let _ = self.frames.send(bytes);
    }

    /// Resets new streams from now on, as Go does once it has sent GoAway.
    pub fn refuse_streams(&self) {
        self.state.is_refusing.store(true, SeqCst);
    }

    /// The number of streams that the node has opened.
    pub fn opened(&self) -> usize {
        self.state.opened.load(SeqCst)
    }

    /// The number of resets that the node has sent.
    pub fn resets(&self) -> usize {
        self.state.resets.load(SeqCst)
    }

    /// Waits until the connection has closed. Returns the code of the node's GoAway, if one arrived.
    pub async fn closed(&self) -> Option<u32> {
        eventually("the node closes the tunnel", || async { self.task.is_finished().then_some(()) }).await;
        self.state.go_away.get().copied()
    }
}

async fn run(
    mut socket: WebSocketStream<TcpStream>,
    frames: Frames,
    mut queued: mpsc::UnboundedReceiver<Vec<u8>>,
    state: Arc<State>,
    service: SocketAddr,
) {
    let mut input = Vec::new();
    let mut streams = HashMap::<u32, Stream>::new();
    loop {
        tokio::select! {
            // A write error is ignored, so that the node's last frames are still read.
            Some(frame) = queued.recv() => drop(socket.send(Message::binary(frame)).await),
            message = socket.next() => match message {
                Some(Ok(Message::Binary(bytes))) => input.extend_from_slice(&bytes),
                _ => return,
            },
        }
        while let Some((kind, flags, id, length, payload)) = take_frame(&mut input) {
            state.opened.fetch_add(usize::from(kind == WINDOW_UPDATE && flags == SYN), SeqCst);
            match (kind, flags) {
                (PING, SYN) => drop(frames.send(header(PING, ACK, 0, length))),
                (GO_AWAY, _) => state.go_away.set(length).expect("the node sends one GoAway"),
                (_, SYN) if state.is_refusing.load(SeqCst) => {
                    drop(frames.send(header(WINDOW_UPDATE, RST, id, 0)))
                }
                (_, SYN) => drop(streams.insert(id, Stream::accept(id, service, frames.clone()))),
                (_, RST) => {
                    state.resets.fetch_add(1, SeqCst);
                    streams.remove(&id);
                }
                _ => match (streams.get_mut(&id), kind) {
                    (Some(stream), _) if flags == FIN => stream.data = None,
                    (Some(Stream { data: Some(data), .. }), DATA) => drop(data.send(payload)),
                    (Some(stream), WINDOW_UPDATE) => stream.window.add_permits(length as usize),
                    _ => {}
                },
            }
        }
    }
}

/// Removes a complete frame, and returns its type, flags, stream, length and payload.
fn take_frame(input: &mut Vec<u8>) -> Option<(u8, u16, u32, u32, Vec<u8>)> {
    let [_, kind, f0, f1, s0, s1, s2, s3, length @ ..] = *input.first_chunk::<12>()?;
    let length = u32::from_be_bytes(length);
    let end = 12 + if kind == DATA { length as usize } else { 0 };
    let payload = input.get(12..end)?.to_vec();
    input.drain(..end);
    Some((kind, u16::from_be_bytes([f0, f1]), u32::from_be_bytes([s0, s1, s2, s3]), length, payload))
}

impl Stream {
    fn accept(id: u32, service: SocketAddr, frames: Frames) -> Stream {
        let (data, received) = mpsc::unbounded_channel();
        let window = Arc::new(Semaphore::new(WINDOW));
        let _ = frames.send(header(WINDOW_UPDATE, ACK, id, 0));
        let credit = window.clone();
        let task = tokio::spawn(async move {
            if forward(id, service, &frames, received, &credit).await.is_err() {
                let _ = frames.send(header(WINDOW_UPDATE, RST, id, 0));
            }
        });
        Stream { data: Some(data), window, _task: AbortOnDropHandle::new(task) }
    }
}

async fn forward(
    id: u32,
    service: SocketAddr,
    frames: &Frames,
    mut received: mpsc::UnboundedReceiver<Vec<u8>>,
    window: &Semaphore,
) -> std::io::Result<()> {
    let (mut from_service, mut to_service) = TcpStream::connect(service).await?.into_split();
    let upload = async {
        while let Some(data) = received.recv().await {
            to_service.write_all(&data).await?;
            let _ = frames.send(header(WINDOW_UPDATE, 0, id, data.len() as u32));
        }
        to_service.shutdown().await
    };
    let download = async {
        let mut chunk = vec![0; 16 << 10];
        while let length @ 1.. = from_service.read(&mut chunk).await? {
            window.acquire_many(length as u32).await.map_err(std::io::Error::other)?.forget();
            let _ = frames.send([&header(DATA, 0, id, length as u32)[..], &chunk[..length]].concat());
        }
        let _ = frames.send(header(WINDOW_UPDATE, FIN, id, 0));
        std::io::Result::Ok(())
    };
    tokio::try_join!(upload, download).map(drop)
}
