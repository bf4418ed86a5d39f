//! The service behind every agent, which checks each request as it arrives.

use std::io;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

use crate::network::BLOCKED;
use crate::trace::{check, now, sleep};

/// The part of every stream that starts at `offset`. Its period is a prime, so a gap or a repetition shows.
pub(crate) fn pattern(offset: usize, length: usize) -> Bytes {
    static PATTERN: LazyLock<Bytes> = LazyLock::new(|| Vec::from_iter(0..251).repeat(4096).into());
    PATTERN.slice(offset % 251..).slice(..length)
}

/// What is known of one request, whose path ends with its position.
#[derive(Default)]
pub(crate) struct Record {
    /// When its client had a response, or left.
    pub(crate) ended_at: Option<f64>,
    pub(crate) is_forbidden: bool,
    pub(crate) starts: usize,
    /// The bytes that arrived after the service's half-close.
    pub(crate) tail: usize,
}

pub(crate) struct Service {
    pub(crate) requests: Mutex<Vec<Record>>,
    /// How long a request may be on a line that works.
    pub(crate) transit: f64,
}

impl Service {
    pub(crate) async fn serve(self: Arc<Self>, io: DuplexStream) -> io::Result<()> {
        const UPGRADED: &[u8] =
            b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: test\r\n\r\n";
        let mut io = BufReader::new(io);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if io.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let words: Vec<_> = head.splitn(5, [' ', '/']).collect();
            let method = words[0];
            let action = words[2];
            let id = words[3].parse().unwrap();
            self.started(method, id);
            match action {
                "echo" => {
                    io.write_all(UPGRADED).await?;
                    let (mut reader, mut writer) = tokio::io::split(io);
                    return tokio::io::copy(&mut reader, &mut writer).await.map(drop);
                }
                "tail" => {
                    io.write_all(UPGRADED).await?;
                    io.shutdown().await?;
                    let length = io.read_to_end(&mut Vec::new()).await?;
                    self.requests.lock()[id].tail = length;
                    return Ok(());
                }
                "poll" => sleep(25.0).await,
                _ => {}
            }
            let head = head.to_ascii_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or_default()];
            io.read_exact(&mut body).await?;
            if action != "poll" {
                self.check_on_time(id, format_args!("the body of {method} {id}"));
            }
            check(
                1,
                action != "write" || body == pattern(0, body.len()),
                format_args!("the body of request {id} is corrupt"),
            );
            let response = [if action == "blocked" { BLOCKED } else { 0 }; 32];
            io.write_all(&[&b"HTTP/1.1 200 OK\r\ncontent-length: 32\r\n\r\n"[..], &response].concat())
                .await?;
        }
    }

    fn check_on_time(&self, id: usize, what: std::fmt::Arguments<'_>) {
        let late = self.requests.lock()[id].ended_at.map_or(0.0, |at| now() - at);
        check(2, late <= self.transit, format_args!("{what} is {late:.1} s after its end"));
    }

    fn started(&self, method: &str, id: usize) {
        let mut requests = self.requests.lock();
        let record = &mut requests[id];
        record.starts += 1;
        let starts = record.starts;
        let is_forbidden = record.is_forbidden;
        drop(requests);
        self.check_on_time(id, format_args!("start {starts} of {method} {id}"));
        check(2, !is_forbidden, format_args!("request {id} reaches a listener that was replaced"));
        check(1, method != "POST" || starts == 1, format_args!("POST {id} is repeated"));
    }
}
