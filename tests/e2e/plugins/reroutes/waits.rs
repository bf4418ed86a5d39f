//! What a client does while a response hook waits: it goes on with its upload, or it leaves.

use piko_test_support::eventually;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::fixture::{Fixture, logged};
use crate::plugins::probe::read_until;

/// More than the node keeps for a retry, and little enough for the buffers of a connection that it does not read.
const UPLOAD: usize = 80_000;

/// Sends the head of an upload that `first` retries at `up`, and returns once the probe waits in `hook`.
async fn start_upload(fixture: &Fixture, endpoint: &str, hook: &str, length: usize, more: &str) -> TcpStream {
    let waiting = fixture.gate.received();
    let mut stream = TcpStream::connect(fixture.nodes[0].proxy).await.unwrap();
    let head = format!(
        "PUT /upload?from={endpoint} HTTP/1.1\r\nhost: localhost\r\nx-piko-endpoint: {endpoint}\r\n\
         content-length: {length}\r\nx-first: allow | set-endpoint up\r\nx-first-retry: with-body\r\n\
         x-{hook}: fetch gate /\r\n{more}\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    eventually("the hook waits", || async { (fixture.gate.received() > waiting).then_some(()) }).await;
    stream
}
