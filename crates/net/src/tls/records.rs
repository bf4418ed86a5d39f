//! The sizes of the reads and writes below TLS.
//!
//! rustls reads at most one record at a time, and only 4 KiB when its buffer is empty. On a download, each of those
//! system calls costs more than decrypting what it returns.

use std::cell::Cell;
use std::io::{BufRead as _, Error, ErrorKind, IoSlice, Result};
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::{ConnectionCommon, SideData};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{client, server};

/// The plaintext of one full record. A smaller read is left to rustls, which keeps the excess.
const MIN_READ: usize = 16 << 10;
/// The most ciphertext that one system call reads.
const MAX_READ: usize = 128 << 10;
/// The most plaintext that one system call writes. Linux passes slightly less than 64 KiB down its stack at a time. With
/// rustls's default of 64 KiB, the overhead of the records would make a second, tiny packet of each write.
const MAX_WRITE: usize = (64 << 10) - 256;

thread_local! {
    /// The read buffer. It holds ciphertext only during a call, so all connections of a thread share it, and it stays
    /// in the CPU cache.
    static CIPHERTEXT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Either end of an established TLS connection.
pub trait TlsStream: AsyncRead + AsyncWrite + Unpin {
    /// The stream below TLS.
    type Transport: AsyncRead + AsyncWrite + Unpin;
    /// The state that is specific to a client or a server.
    type Side: SideData;

    /// Returns the stream below TLS, and the TLS state.
    fn parts(&mut self) -> (&mut Self::Transport, &mut ConnectionCommon<Self::Side>);
}

impl<T: AsyncRead + AsyncWrite + Unpin> TlsStream for client::TlsStream<T> {
    type Transport = T;
    type Side = rustls::client::ClientConnectionData;

    fn parts(&mut self) -> (&mut T, &mut ConnectionCommon<Self::Side>) {
        let (transport, connection) = self.get_mut();
        (transport, connection.deref_mut())
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> TlsStream for server::TlsStream<T> {
    type Transport = T;
    type Side = rustls::server::ServerConnectionData;

    fn parts(&mut self) -> (&mut T, &mut ConnectionCommon<Self::Side>) {
        let (transport, connection) = self.get_mut();
        (transport, connection.deref_mut())
    }
}

/// A TLS stream that reads as many records at once as its caller has room for. It has no buffer of its own.
#[derive(Debug)]
pub struct Batched<S> {
    stream: S,
    /// An error that followed the plaintext of the last read.
    deferred: Option<Error>,
}

impl<S: TlsStream> Batched<S> {
    /// Wraps a stream whose handshake is complete.
    pub fn new(mut stream: S) -> Self {
        let (_, connection) = stream.parts();
        connection.set_buffer_limit(Some(MAX_WRITE));
        Batched { stream, deferred: None }
    }

    /// The stream below TLS.
    pub(crate) fn transport_mut(&mut self) -> &mut S::Transport {
        self.stream.parts().0
    }

    /// Reads until `out` is nearly full, or the stream has ended. `space` is for the ciphertext.
    fn poll_batch(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
        space: &mut [u8],
    ) -> Poll<Result<()>> {
        let (transport, connection) = self.stream.parts();
        take_plaintext(connection, out);
        while connection.wants_read() && out.remaining() >= MIN_READ {
            // Ciphertext is longer than its plaintext, so rustls is left with less than one record that does not fit.
            let length = space.len().min(out.remaining());
            let mut ciphertext = ReadBuf::new(&mut space[..length]);
            ready!(Pin::new(&mut *transport).poll_read(cx, &mut ciphertext))?;
            if ciphertext.filled().is_empty() {
                break;
            }
            if let Err(error) = decrypt(connection, ciphertext.filled(), out) {
                // A failed stream cannot be flushed. The alert gets one attempt, whose failure would only hide the cause.
                let mut alert = Vec::new();
                let _ = connection.write_tls(&mut alert);
                let _ = Pin::new(transport).poll_write(cx, &alert);
                return Poll::Ready(Err(error));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S> Deref for Batched<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.stream
    }
}

/// Passes all of `ciphertext` to rustls, and moves as much plaintext to `out` as fits.
fn decrypt<S>(
    connection: &mut ConnectionCommon<S>,
    mut ciphertext: &[u8],
    out: &mut ReadBuf<'_>,
) -> Result<()> {
    // rustls takes nothing after the peer's close_notify.
    while !ciphertext.is_empty() && connection.read_tls(&mut ciphertext)? > 0 {
        let processed = connection.process_new_packets();
        take_plaintext(connection, out);
        processed.map_err(|error| Error::new(ErrorKind::InvalidData, error))?;
    }
    Ok(())
}

fn take_plaintext<S>(connection: &mut ConnectionCommon<S>, out: &mut ReadBuf<'_>) {
    let mut reader = connection.reader();
    while out.remaining() > 0
        && let Ok(plaintext @ [_, ..]) = reader.fill_buf()
    {
        let length = plaintext.len().min(out.remaining());
        out.put_slice(&plaintext[..length]);
        reader.consume(length);
    }
}

impl<S: TlsStream> AsyncRead for Batched<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        if let Some(error) = self.deferred.take() {
            return Poll::Ready(Err(error));
        }
        if out.remaining() < MIN_READ {
            return Pin::new(&mut self.stream).poll_read(cx, out);
        }

        let filled = out.filled().len();
        // The buffer is taken out, because the transport may be TLS too.
        let mut space = CIPHERTEXT.take();
        if space.is_empty() {
            space = vec![0; MAX_READ];
        }
        let polled = self.poll_batch(cx, out, &mut space);
        CIPHERTEXT.set(space);

        if out.filled().len() > filled {
            if let Poll::Ready(Err(error)) = polled {
                self.deferred = Some(error);
            }
            return Poll::Ready(Ok(()));
        }
        ready!(polled)?;
        // The stream has ended, and rustls knows whether it was truncated.
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl<S: TlsStream> AsyncWrite for Batched<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;

    use piko_test_support::within;
    use rustls::ServerConfig;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::tls::{ClientTls, ClientTlsConfig, provider};

    #[derive(Debug)]
    struct Counted {
        io: DuplexStream,
        reads: usize,
    }

    impl AsyncRead for Counted {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            out: &mut ReadBuf<'_>,
        ) -> Poll<Result<()>> {
            ready!(Pin::new(&mut self.io).poll_read(cx, out))?;
            self.reads += 1;
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for Counted {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
            Pin::new(&mut self.io).poll_write(cx, data)
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
            Pin::new(&mut self.io).poll_shutdown(cx)
        }
    }

    async fn pair(capacity: usize) -> (client::TlsStream<DuplexStream>, Batched<server::TlsStream<Counted>>) {
        let issued = rcgen::generate_simple_self_signed(["node.test".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
        let server =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let mut server = server
            .with_no_client_auth()
            .with_single_cert(vec![issued.cert.der().clone()], key.into())
            .unwrap();
        server.send_tls13_tickets = 0;
        let client =
            ClientTls::load(&ClientTlsConfig { insecure_skip_verify: true, ..Default::default() }).unwrap();
        let (near, far) = duplex(capacity);
        let (client, server) = tokio::try_join!(
            TlsConnector::from(client.config).connect("node.test".try_into().unwrap(), near),
            TlsAcceptor::from(Arc::new(server)).accept(Counted { io: far, reads: 0 }),
        )
        .unwrap();
        (client, Batched::new(server))
    }

    fn pattern(length: usize) -> Vec<u8> {
        (0..length).map(|n| (n % 251) as u8).collect()
    }

    #[tokio::test]
    async fn a_download_takes_few_reads_of_the_transport() {
        let (mut client, mut server) = pair(1 << 20).await;
        let sent = pattern(1_000_000);
        client.write_all(&sent).await.unwrap();
        let mut received = vec![0; sent.len()];
        let reads_before = server.transport_mut().reads;
        for piece in received.chunks_mut(250_000) {
            server.read_exact(piece).await.unwrap();
        }
        assert!(received == sent);
        let reads = server.transport_mut().reads - reads_before;
        assert!(reads <= 20, "{reads} reads for 62 records");
    }

    #[tokio::test]
    async fn a_write_with_its_overhead_fits_one_loopback_packet() {
        const SEGMENT_OVER_IPV6: usize = 65_464;
        let (mut client, mut server) = pair(1 << 20).await;
        assert!(server.write_vectored(&[IoSlice::new(&[0; 100_000])]).await.unwrap() > 64_000);
        assert!(client.get_mut().0.read(&mut vec![0; 100_000]).await.unwrap() <= SEGMENT_OVER_IPV6);
    }

    /// The sizes make reads and the transport's deliveries end before, at and after the ends of records.
    #[tokio::test]
    async fn any_mix_of_read_and_record_sizes_yields_the_same_bytes() {
        const SIZES: [usize; 7] = [1, 700, MIN_READ - 1, MIN_READ, MIN_READ + 22, 50_001, 300_000];
        let sent = pattern(1 << 20);
        for capacity in [5_000, MIN_READ + 21, 1 << 20] {
            for shift in 0..SIZES.len() {
                let (mut client, mut server) = pair(capacity).await;
                let write = async {
                    let mut left = sent.as_slice();
                    for size in SIZES.iter().rev().cycle() {
                        let Some(piece) = left.split_off(..*size) else { break };
                        client.write_all(piece).await.unwrap();
                        client.get_mut().1.refresh_traffic_keys().unwrap();
                    }
                    client.write_all(left).await.unwrap();
                    client.shutdown().await.unwrap();
                };
                let read = async {
                    let mut received = Vec::new();
                    for size in SIZES[shift..].iter().cycle() {
                        let mut space = vec![0; *size];
                        match server.read(&mut space).await.unwrap() {
                            0 => break,
                            length => received.extend_from_slice(&space[..length]),
                        }
                    }
                    received
                };
                assert!(tokio::join!(write, read).1 == sent, "capacity {capacity}, shift {shift}");
            }
        }
    }

    #[tokio::test]
    async fn an_end_without_close_notify_is_an_error_after_the_data() {
        let (mut client, mut server) = pair(1 << 20).await;
        client.write_all(&pattern(40_000)).await.unwrap();
        drop(client);
        let mut received = Vec::with_capacity(100_000);
        let error = server.read_to_end(&mut received).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        assert!(received == pattern(40_000));
    }

    #[tokio::test]
    async fn bytes_after_close_notify_are_ignored() {
        let (mut client, mut server) = pair(1 << 20).await;
        client.write_all(b"last").await.unwrap();
        client.get_mut().1.send_close_notify();
        client.flush().await.unwrap();
        client.get_mut().0.write_all(&[23; 30_000]).await.unwrap();
        let mut space = vec![0; 100_000];
        assert_eq!(server.read(&mut space).await.unwrap(), 4);
        assert_eq!(server.read(&mut space).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_forged_record_fails_the_stream_and_is_reported_to_the_peer() {
        let (mut client, mut server) = pair(1 << 20).await;
        client.write_all(&pattern(40_000)).await.unwrap();
        let forged = [&[23, 3, 3, 0, 32][..], &[0; 32]].concat();
        client.get_mut().0.write_all(&forged).await.unwrap();
        let mut space = vec![0; 100_000];
        let length = server.read(&mut space).await.unwrap();
        assert!(space[..length] == pattern(40_000));
        assert_eq!(server.read(&mut space).await.unwrap_err().kind(), ErrorKind::InvalidData);
        let alert = within("the alert", client.read(&mut space)).await.unwrap_err();
        assert!(alert.to_string().contains("BadRecordMac"), "{alert}");
    }
}
