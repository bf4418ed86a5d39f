//! The wait of a client that connects just after the node's start. Nothing reads its connection meanwhile, so the client
//! may give up a request that the node has not seen yet.

use std::convert::Infallible;
use std::future::pending;

use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::downstream::conn::has_ended;
use crate::downstream::h1::PROMPT_EOF;
use crate::route::StartupGrace;

/// What has happened to a connection before the node first reads from it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldOutcome {
    NotHeld,
    /// The client is still there, or has closed right after its request and so never waited for the response.
    Held,
    /// The client has waited for a while and then sent its FIN, so it has probably timed out.
    EndedLate,
}

/// Holds a connection until the node's agents have had time to reconnect, and watches for the client's FIN.
pub(super) async fn hold(stream: &TcpStream, startup: &StartupGrace) -> HoldOutcome {
    let mut has_waited = false;
    let watching = async {
        // A socket can count as readable before it has any bytes, so this waits for a byte. The first read reports an
        // error of the socket.
        let _ = stream.peek(&mut [0]).await;
        sleep(PROMPT_EOF).await;
        has_waited = !has_ended(stream);
        pending::<Infallible>().await
    };
    tokio::select! {
        _ = startup.hold() => {}
        never = watching => match never {},
    }
    if has_waited && has_ended(stream) { HoldOutcome::EndedLate } else { HoldOutcome::Held }
}
