//! Frame-level WebSocket tests in the style of Autobahn: fragments, interleaved control frames, close codes, invalid
//! UTF-8, reserved bits, large messages and single-byte writes. The client must read the same bytes directly, through
//! one node, and through two.

use std::net::SocketAddr;

use futures_util::{SinkExt as _, StreamExt as _};
use piko_test_support::program::{agent, cluster};
use piko_test_support::within;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};
use tokio_tungstenite::tungstenite::{Error, handshake::derive_accept_key};
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
/// The FIN bit. Without it, continuation frames (opcode 0) follow.
const FIN: u8 = 0x80;

/// Starts a WebSocket peer. `/messages` echoes messages and closes with the matching code on an error. `/bytes` echoes
/// raw bytes, which tests arbitrary frames in the service-to-client direction.
async fn peer() -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            connections.spawn(async move { drop(serve(stream).await) });
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

async fn serve(stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    // The client sends frames only after the 101, so the buffer is empty.
    let mut stream = stream.into_inner();
    if !head.to_lowercase().contains("upgrade: websocket") {
        return stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").await;
    }
    let accept = derive_accept_key(KEY.as_bytes());
    let response = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n";
    stream.write_all(format!("{response}Sec-WebSocket-Accept: {accept}\r\n\r\n").as_bytes()).await?;
    if head.starts_with("GET /bytes") {
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await?;
        return write.shutdown().await;
    }
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Server, None).await;
    while let Some(message) = socket.next().await {
        let code = match message {
            Ok(message) if message.is_text() || message.is_binary() => {
                let _ = socket.send(message).await;
                continue;
            }
            Ok(_) => continue,
            Err(Error::Utf8(_)) => CloseCode::Invalid,
            Err(Error::Capacity(_)) => CloseCode::Size,
            Err(_) => CloseCode::Protocol,
        };
        let _ = socket.close(Some(CloseFrame { code, reason: "".into() })).await;
        break;
    }
    // Lingering close: unread bytes would reset the connection and discard the output.
    let stream = socket.get_mut();
    stream.shutdown().await?;
    tokio::io::copy(stream, &mut tokio::io::sink()).await.map(drop)
}

/// Encodes a masked client frame. `first` holds the flags and opcode.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    const MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];
    let mut frame = vec![first];
    match payload.len() {
        length @ ..126 => frame.push(0x80 | length as u8),
        length @ 126..0x1_0000 => {
            frame.push(0x80 | 126);
            frame.extend((length as u16).to_be_bytes());
        }
        length => {
            frame.push(0x80 | 127);
            frame.extend((length as u64).to_be_bytes());
        }
    }
    frame.extend(MASK);
    frame.extend(payload.iter().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    frame
}

/// One message in fragments of `size` bytes, with `between` after each but the last.
fn fragments(opcode: u8, message: &[u8], size: usize, between: &[u8]) -> Vec<u8> {
    let count = message.chunks(size).count();
    let one = |(n, part)| {
        let first = if n == 0 { opcode } else { 0 };
        if n + 1 == count { frame(FIN | first, part) } else { [&frame(first, part)[..], between].concat() }
    };
    message.chunks(size).enumerate().flat_map(one).collect()
}

/// Returns the name and bytes of each case. The caller appends a close frame.
fn cases() -> Vec<(String, Vec<u8>)> {
    let mut cases = Vec::new();
    let mut case = |name: String, frames: Vec<u8>| cases.push((name, frames));
    for length in [0, 1, 125, 126, 127, 128, 0xffff, 0x1_0000, 1 << 20, 16 << 20] {
        case(format!("text of {length}"), frame(FIN | TEXT, &vec![b'*'; length]));
        case(format!("binary of {length}"), frame(FIN | BINARY, &vec![0xfe; length]));
    }
    for (size, total) in [(64, 64 << 10), (64 << 10, 16 << 20)] {
        let ping = frame(FIN | PING, b"between");
        case(format!("{total} in fragments of {size}"), fragments(BINARY, &vec![7; total], size, &[]));
        case(format!("the same, pings between: {size}"), fragments(TEXT, &vec![b'a'; total], size, &ping));
    }
    let empty = [frame(TEXT, b""), frame(0, b""), frame(FIN, b"")].concat();
    case("empty fragments".into(), empty);
    for length in [0, 1, 125, 126] {
        case(format!("ping of {length}"), frame(FIN | PING, &vec![0xfe; length]));
        case(format!("unasked pong of {length}"), frame(FIN | PONG, &vec![0xfe; length]));
    }
    case("a ping in fragments".into(), [frame(PING, b"a"), frame(FIN, b"b")].concat());
    case("a continuation of nothing".into(), frame(FIN, b"lost"));
    case("a message inside another".into(), [frame(TEXT, b"one"), frame(FIN | TEXT, b"two")].concat());
    for first in [0x40, 0x20, 0x10, 0x70] {
        for opcode in [TEXT, PING, CLOSE] {
            case(format!("reserved bits {first:#x} of {opcode}"), frame(FIN | first | opcode, b""));
        }
    }
    for opcode in [3, 4, 5, 6, 7, 11, 12, 13, 14, 15] {
        let after = frame(FIN | TEXT, b"after");
        case(format!("reserved opcode {opcode}"), [frame(FIN | opcode, b"x"), after].concat());
    }
    let word = "κόσμε 𐍈".as_bytes();
    case("text, split inside its letters".into(), fragments(TEXT, word, 1, &[]));
    for bytes in [&b"\xc0\x80"[..], b"\xed\xa0\x80", b"\xf4\x90\x80\x80", b"ok \xff ok", b"\xce"] {
        case(format!("no text: {bytes:x?}"), frame(FIN | TEXT, bytes));
        case(format!("no text, in fragments: {bytes:x?}"), fragments(TEXT, bytes, 1, &[]));
    }
    for code in (0..=1016_u16).step_by(127).chain(999..=1016).chain([1100, 2999, 3000, 4999, 5000, u16::MAX])
    {
        case(format!("close with {code}"), frame(FIN | CLOSE, &code.to_be_bytes()));
    }
    case("close with half a code".into(), frame(FIN | CLOSE, &[3]));
    for (what, reason) in
        [("most", vec![b'*'; 123]), ("too much", vec![b'*'; 124]), ("no text", vec![0xff; 3])]
    {
        let close = [&1000_u16.to_be_bytes()[..], &reason].concat();
        case(format!("close with a reason: {what}"), frame(FIN | CLOSE, &close));
    }
    let late = [frame(FIN | CLOSE, &[3, 232]), frame(FIN | TEXT, b"late"), frame(FIN | PING, b"late")];
    case("words after the close".into(), late.concat());
    cases
}

/// Returns the length, prefix and digest of everything the client reads after the 101.
async fn outcome(to: SocketAddr, path: &str, frames: &[u8], write_size: usize) -> (usize, Vec<u8>, Vec<u8>) {
    let mut stream = TcpStream::connect(to).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: peer\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {KEY}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    assert!(response.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&response));
    let (mut read, mut write) = stream.split();
    let sending = async {
        for chunk in frames.chunks(write_size) {
            write.write_all(chunk).await.unwrap();
        }
        write.shutdown().await.unwrap();
    };
    let mut seen = Vec::new();
    let ((), read) = tokio::join!(sending, read.read_to_end(&mut seen));
    read.unwrap();
    (seen.len(), seen[..seen.len().min(64)].to_vec(), Sha256::digest(&seen).to_vec())
}

#[tokio::test]
async fn every_frame_is_forwarded_unchanged() {
    let nodes = cluster(piko(), 2, &[]).await;
    let (addr, _peer) = peer().await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("peer/{addr}"), &[]);
    for node in &nodes {
        node.routes("peer", 200).await;
    }
    for (name, mut frames) in cases() {
        frames.extend(frame(FIN | CLOSE, &1000_u16.to_be_bytes()));
        // Only small cases are also sent byte by byte.
        let write_size = if frames.len() < 2_000 { &[usize::MAX, 1][..] } else { &[usize::MAX][..] };
        for (path, &write_size) in
            ["/messages", "/bytes"].iter().flat_map(|path| write_size.iter().map(move |n| (path, n)))
        {
            let direct = within(&name, outcome(addr, path, &frames, write_size)).await;
            assert!(direct.0 > 0, "{name}: the peer responds");
            for (n, node) in nodes.iter().enumerate() {
                let through = within(&name, outcome(node.proxy, path, &frames, write_size)).await;
                assert_eq!(
                    through,
                    direct,
                    "{name}, {path}, in writes of {write_size}, through {} nodes",
                    n + 1
                );
            }
        }
    }
}
