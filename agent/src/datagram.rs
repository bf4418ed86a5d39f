//! Datagrams on a byte stream: a 2-byte big-endian length, then the payload.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::{Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::net::UdpSocket;

/// The size of the length prefix.
pub(crate) const PREFIX: usize = 2;

thread_local! {
    /// A receive buffer that fits any datagram. The flows of a thread share it, so that an idle flow holds no buffer.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; usize::from(u16::MAX)]);
}

/// Returns a datagram with its length prefix.
pub(crate) fn frame(payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u16).to_be_bytes()[..], payload].concat()
}

/// Receives a datagram, and returns it with its length prefix, and its sender. Cancel safe.
pub(crate) async fn receive_framed(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    poll_fn(|cx| {
        BUFFER.with_borrow_mut(|buffer| -> Poll<io::Result<(Vec<u8>, SocketAddr)>> {
            let mut buffer = ReadBuf::new(buffer);
            let from = ready!(socket.poll_recv_from(cx, &mut buffer))?;
            Poll::Ready(Ok((frame(buffer.filled()), from)))
        })
    })
    .await
}

/// Reads the payload of the next datagram. Fails at the end of the stream. Not cancel safe.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut payload = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut payload).await?;
    Ok(payload)
}
