//! Fuzz targets for gossip packets and streams.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::LazyLock;

use bytes::Bytes;
use memberlist::proto::ProtoDecoder;
use memberlist::tokio::TokioRuntime;
use memberlist::transport::Connection as _;
use tokio::io::AsyncReadExt as _;

use super::packet::{Kind, Packet, halves};
use super::stream::{Stream, read_frame, write_frame};
use super::trust::ClusterKey;

const SENDER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const RECEIVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2);
/// The index in [`SENT`] of the first packet after the sender's restart.
const RESTART: u8 = 224;

static KEY: LazyLock<ClusterKey> =
    LazyLock::new(|| ClusterKey::derive("a secret of the tests").expect("the secret is long enough"));
/// One sealed packet for each value of a byte.
static SENT: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let sealers = [1, 2].map(|epoch| halves(SENDER, epoch, Some(&*KEY)).0);
    (0..=u8::MAX).map(|n| sealers[usize::from(n >= RESTART)].seal(Kind::Table, &[n])).collect()
});

/// With a secret, only unmodified packets pass, once each, and rejected ones have no effect on the others. Without
/// one, a packet passes only from the address that it names.
///
/// The input serves as a packet, as a body, as changes to a sealed packet, and as an order of delivery.
pub fn gossip_packet(input: &[u8]) {
    let mut plain = halves(RECEIVER, 1, None).1;
    let mut bytes = input.to_vec();
    if let Ok(packet) = plain.open(&mut bytes, SENDER) {
        assert!(packet.from == SENDER && input.ends_with(packet.body));
    }
    for key in [None, Some(&*KEY)] {
        let mut sealed = halves(SENDER, 1, key).0.seal(Kind::Membership, input);
        let opened = halves(RECEIVER, 1, key).1.open(&mut sealed, SENDER);
        assert_eq!(opened, Ok(Packet { kind: Kind::Membership, from: SENDER, body: input }));
    }

    let mut senders = halves(RECEIVER, 1, Some(&*KEY)).1;
    let mut seen = BTreeSet::<u8>::new();
    assert!(senders.open(&mut bytes, SENDER).is_err(), "accepted a forged packet");
    let (pairs, _) = input.as_chunks();
    for &[n, position] in pairs.iter().take(32) {
        let position = usize::from(position);
        let mut packet = SENT[usize::from(n)].clone();
        let mut modified = packet.clone();
        let position = position % packet.len();
        modified[position] ^= n.max(1);
        assert!(senders.open(&mut modified, SENDER).is_err(), "accepted a modified packet");

        let newest = seen.last().copied().unwrap_or_default();
        let is_stale = newest.saturating_sub(n) >= 128 || n < RESTART && newest >= RESTART;
        let expected = (!is_stale && seen.insert(n)).then_some(n);
        assert_eq!(senders.open(&mut packet, SENDER).ok().map(|packet| packet.body[0]), expected);
    }
}

/// Regardless of read boundaries, memberlist's decoder terminates, and gets exactly the first frame or an error.
/// Frames round-trip up to their limit.
///
/// The input serves as a stream, and as the content of a frame.
pub fn gossip_stream(input: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime starts").block_on(async {
        let mut framed = Vec::<u8>::new();
        write_frame(&mut framed, input).await.expect("a vector takes any write");
        let frame = read_frame(&mut framed.as_slice(), 64).await.ok().flatten();
        assert_eq!(frame.as_deref(), (input.len() <= 64).then_some(input));
        for stream in [input, framed.as_slice()] {
            let whole = decode(stream, 0).await;
            for split in [stream.len().min(2), stream.len() / 2] {
                assert_eq!(decode(stream, split).await, whole, "split at {split}");
            }
            let Some(message) = whole else { continue };
            assert_eq!(stream[..4], (message.len() as u32).to_be_bytes());
            assert!(stream[4..].starts_with(&message), "the message has changed");
            assert!(matches!(message[0], 2 | 4 | 8 | 11), "accepted type {}", message[0]);
        }
    });
}

/// Sends the stream in two parts.
async fn decode(stream: &[u8], split: usize) -> Option<Bytes> {
    let parts = Cursor::new(stream[..split].to_vec()).chain(Cursor::new(stream[split..].to_vec()));
    let (mut reader, _) = Stream::new(Box::new(tokio::io::join(parts, tokio::io::sink())), None).split();
    ProtoDecoder::new().decode_from_reader::<_, TokioRuntime>(&mut reader).await.ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_gossip_packet() {
        piko_test_mutate::run("gossip_packet", super::gossip_packet);
    }

    #[test]
    fn any_gossip_stream() {
        piko_test_mutate::run("gossip_stream", super::gossip_stream);
    }
}
