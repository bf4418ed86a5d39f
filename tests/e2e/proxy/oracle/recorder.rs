//! A service that records requests and sends the case's scripted response.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::case::{Body, Framing, Headers, HttpResponse, nominated};
use super::recorder_h2;
use super::wire::{Error, ReadMessage, Reader, framed, head, paced};

/// A running recorder, stopped on drop.
pub(super) struct Recorder {
    pub(super) addr: SocketAddr,
    pub(super) speaks_h2: bool,
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
pub(super) struct Shared {
    recorded: Mutex<Option<ReadMessage>>,
    /// The response for requests with an `x-answer` header. Cases run sequentially.
    script: Mutex<Option<HttpResponse>>,
}

impl Shared {
    /// Returns the scripted response if the request belongs to the current case.
    pub(super) fn scripted_response(&self, seen: &ReadMessage) -> Option<HttpResponse> {
        if seen.header("x-answer").is_some() { self.script.lock().clone() } else { None }
    }

    pub(super) fn record(&self, seen: ReadMessage) {
        *self.recorded.lock() = Some(seen);
    }
}

impl Recorder {
    /// Starts a recorder that speaks HTTP/2 with prior knowledge.
    pub(super) async fn start_h2() -> Recorder {
        let shared = Arc::<Shared>::default();
        let (addr, task) = recorder_h2::start(shared.clone()).await;
        Recorder { addr, speaks_h2: true, shared, _task: task }
    }

    pub(super) async fn start() -> Recorder {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let shared = Arc::<Shared>::default();
        let recorder = shared.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let recorder = recorder.clone();
                // Ignore connection errors: the client side reports any that matter.
                connections.spawn(async move {
                    let _ = serve(stream, recorder).await;
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Recorder { addr, speaks_h2: false, shared, _task: AbortOnDropHandle::new(task) }
    }

    /// Clears the recorded request and sets the next response.
    pub(super) fn script(&self, response: &HttpResponse) {
        *self.shared.recorded.lock() = None;
        *self.shared.script.lock() = Some(response.clone());
    }

    pub(super) fn recorded(&self) -> Option<ReadMessage> {
        self.shared.recorded.lock().clone()
    }
}

async fn serve(mut stream: TcpStream, shared: Arc<Shared>) -> Result<(), Error> {
    stream.set_nodelay(true)?;
    let (read, mut write) = stream.split();
    let mut reader = Reader::new(read);
    loop {
        let mut seen = reader.request().await?;
        let Some(response) = shared.scripted_response(&seen) else {
            reader.body(&mut seen, true).await?;
            write.write_all(b"HTTP/1.1 200 Said\r\nContent-Length: 0\r\n\r\n").await?;
            continue;
        };
        if response.status == 101 {
            let protocol =
                seen.header("upgrade").ok_or("a 101 was scripted, but no upgrade was requested")?;
            let switching = [("Connection", "Upgrade"), ("Upgrade", protocol)];
            let mut headers: Headers =
                switching.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            headers.extend(response.headers);
            let line = "HTTP/1.1 101 Said";
            let bytes = [head(line, &headers, &Framing::None, 0), response.body.0].concat();
            paced(&mut write, &bytes, &response.pace).await?;
            seen.body = Body(reader.rest().await?);
            shared.record(seen);
            write.shutdown().await?;
            return Ok(());
        }
        if seen.header("expect").is_some() && !response.early {
            write.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
        }
        if response.early {
            shared.record(seen.clone());
            send(&mut write, &response, &seen).await?;
            if response.framing == Framing::Close && !seen.line.starts_with("HEAD ") {
                // Lingering close (RFC 9112, section 9.6), so that the client can read the response.
                write.shutdown().await?;
            }
            reader.body(&mut seen, true).await?;
        } else {
            reader.body(&mut seen, true).await?;
            shared.record(seen.clone());
            send(&mut write, &response, &seen).await?;
        }
        // A response to HEAD has no body, so it is never close-delimited.
        if response.framing == Framing::Close && !seen.line.starts_with("HEAD ") || response.old {
            return Ok(write.shutdown().await?);
        }
    }
}

async fn send(
    write: &mut (impl tokio::io::AsyncWrite + Unpin),
    response: &HttpResponse,
    seen: &ReadMessage,
) -> Result<(), Error> {
    let mut bytes = Vec::new();
    for hint in &response.hints {
        bytes.extend(head("HTTP/1.1 103 Said", hint, &Framing::None, 0));
    }
    let mut headers = response.headers.clone();
    if let Some(name) = nominated(&response.headers, response.nominated) {
        headers.push(("Connection".into(), name.to_owned()));
    }
    let line = format!("HTTP/1.{} {} Said", u8::from(!response.old), response.status);
    bytes.extend(head(&line, &headers, &response.framing, response.body.0.len()));
    if !seen.line.starts_with("HEAD ") && response.status != 304 {
        bytes.extend(framed(&response.framing, &response.body.0));
    }
    Ok(paced(write, &bytes, &response.pace).await?)
}
