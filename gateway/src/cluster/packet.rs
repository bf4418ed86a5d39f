//! Gossip packet format, with encryption and replay protection.
//!
//! ```text
//! with a secret     1 | salt (16) | number (8) | AES-256-GCM(head, body)
//! without one       0 | head, body
//! ```
//! Each process picks a random salt and derives its key from the cluster key and that salt, so no key and number are
//! ever reused. The number is a sequence number: duplicates are dropped, as are packets from an older process at the
//! same address. The head names the sender, which without a secret must match the packet's source address.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use crate::cluster::trust::ClusterKey;

/// The first byte. Any other value is from another version or protocol.
const CLEAR: u8 = 0;
const SEALED: u8 = 1;
const SALT: usize = 16;
const PREFIX: usize = 1 + SALT + 8;
/// Maximum overhead per packet: prefix, head with an IPv6 address, and tag.
const OVERHEAD: usize = PREFIX + 40 + 16;

/// The largest body that fits in a packet of `max_packet` bytes.
pub(super) fn max_body(max_packet: u16) -> usize {
    usize::from(max_packet) - OVERHEAD
}
/// Maximum senders tracked for replay protection. Enough for an hour of restarts across a cluster.
const MAX_SENDERS: usize = 4096;
/// When the sender table is full, senders that have been silent this long are evicted.
const SENDER_EXPIRY: Duration = Duration::from_secs(3600);

/// The receiver of a packet's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    /// The body is memberlist's.
    Membership,
    /// The body is a table replication message.
    Table,
}

/// The head of a packet: its sender and its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    kind: Kind,
    /// The sender's advertised gossip address.
    from: SocketAddr,
    epoch: u64,
}

/// An accepted packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Packet<'b> {
    pub(super) kind: Kind,
    pub(super) from: SocketAddr,
    pub(super) body: &'b [u8],
}

/// The reason a packet was dropped, used as the label of `piko_gossip_dropped_total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DropReason {
    /// Too short, or of another version.
    Malformed,
    /// Not sealed with the cluster key or, without a key, sent from an address other than the claimed one.
    Unproved,
    /// A duplicate, or from an older process.
    Replayed,
    /// The sender table is full.
    Crowded,
}

impl DropReason {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            DropReason::Malformed => "malformed",
            DropReason::Unproved => "unproved",
            DropReason::Replayed => "replayed",
            DropReason::Crowded => "crowded",
        }
    }
}

/// Seals this process's packets, each with a unique sequence number.
pub(super) struct Sealer {
    from: SocketAddr,
    epoch: u64,
    seal: Option<([u8; SALT], LessSafeKey)>,
    next: AtomicU64,
}

/// Opens incoming packets and tracks each sender's replay window.
pub(super) struct Senders {
    key: Option<ClusterKey>,
    /// The salts of this process's sealers, at most two.
    own: Vec<[u8; SALT]>,
    by_salt: HashMap<[u8; SALT], Sender>,
    newest: HashMap<SocketAddr, (u64, [u8; SALT])>,
}

struct Sender {
    key: LessSafeKey,
    from: SocketAddr,
    epoch: u64,
    window: Window,
    heard: Instant,
}

/// Creates the sending and receiving halves for this process.
pub(super) fn halves(from: SocketAddr, epoch: u64, key: Option<&ClusterKey>) -> (Sealer, Senders) {
    let mut senders =
        Senders { key: key.cloned(), own: Vec::new(), by_salt: HashMap::new(), newest: HashMap::new() };
    (senders.sealer(from, epoch), senders)
}

fn sender_key(key: &ClusterKey, salt: &[u8; SALT]) -> LessSafeKey {
    let key = UnboundKey::new(&AES_256_GCM, &key.key("seal gossip packets", salt));
    LessSafeKey::new(key.expect("the key has the algorithm's length"))
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

impl Sealer {
    pub(super) fn seal(&self, kind: Kind, body: &[u8]) -> Vec<u8> {
        let head = Head { kind, from: self.from, epoch: self.epoch };
        let Some((salt, key)) = &self.seal else {
            let mut packet = encode(head, vec![CLEAR]);
            packet.extend_from_slice(body);
            return packet;
        };
        let number = self.next.fetch_add(1, Relaxed);
        let mut inside = encode(head, Vec::with_capacity(OVERHEAD + body.len()));
        inside.extend_from_slice(body);
        let mut packet = Vec::with_capacity(OVERHEAD + body.len());
        packet.push(SEALED);
        packet.extend_from_slice(salt);
        packet.extend_from_slice(&number.to_be_bytes());
        let sealed = key.seal_in_place_append_tag(nonce(number), Aad::from([SEALED]), &mut inside);
        // It fails only above 64 GiB.
        sealed.expect("a packet can be sealed");
        packet.extend_from_slice(&inside);
        packet
    }
}

fn encode(head: Head, mut into: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(&head, &mut into).expect("this type always serializes");
    into
}

impl Senders {
    /// Creates a sealer with a new salt, which other nodes see as a new sender.
    pub(super) fn sealer(&mut self, from: SocketAddr, epoch: u64) -> Sealer {
        let salt = rand::random::<[u8; SALT]>();
        self.own.push(salt);
        let seal = self.key.as_ref().map(|key| (salt, sender_key(key, &salt)));
        Sealer { from, epoch, seal, next: AtomicU64::new(1) }
    }

    /// Decrypts a packet in place. `source` is its UDP source address.
    pub(super) fn open<'b>(
        &mut self,
        packet: &'b mut [u8],
        source: SocketAddr,
    ) -> Result<Packet<'b>, DropReason> {
        match (&self.key, packet.first()) {
            (None, Some(&CLEAR)) => {
                let (head, body) = decode(&packet[1..])?;
                // The claimed address is unauthenticated, so it must match the source.
                if head.from != source { Err(DropReason::Unproved) } else { Ok(head.of(body)) }
            }
            (Some(key), Some(&SEALED)) if packet.len() >= PREFIX => {
                let key = key.clone();
                self.open_sealed(&key, packet)
            }
            _ => Err(DropReason::Malformed),
        }
    }

    fn open_sealed<'b>(&mut self, key: &ClusterKey, packet: &'b mut [u8]) -> Result<Packet<'b>, DropReason> {
        let (prefix, sealed) = packet.split_at_mut(PREFIX);
        let mut salt = [0; SALT];
        let mut number = [0; 8];
        salt.copy_from_slice(&prefix[1..=SALT]);
        number.copy_from_slice(&prefix[1 + SALT..]);
        let number = u64::from_be_bytes(number);
        // One of this process's packets, reflected back.
        if self.own.contains(&salt) {
            return Err(DropReason::Replayed);
        }
        if let Some(sender) = self.by_salt.get_mut(&salt) {
            // Checked first, because decryption is the expensive part.
            if sender.window.has(number) {
                return Err(DropReason::Replayed);
            }
            let (head, body) = open(&sender.key, number, sealed)?;
            if head.from != sender.from || head.epoch != sender.epoch {
                return Err(DropReason::Unproved);
            }
            sender.window.add(number);
            sender.heard = Instant::now();
            return Ok(head.of(body));
        }
        // On a copy, because a failed attempt destroys the ciphertext.
        let accepted = key.accepted().map(|key| sender_key(key, &salt));
        let accepted = accepted.filter(|key| open(key, number, &mut sealed.to_vec()).is_ok());
        let key = accepted.unwrap_or_else(|| sender_key(key, &salt));
        let (head, body) = open(&key, number, sealed)?;
        self.add_sender(salt, key, head, number)?;
        Ok(head.of(body))
    }

    /// Registers a new sender.
    fn add_sender(
        &mut self,
        salt: [u8; SALT],
        key: LessSafeKey,
        head: Head,
        number: u64,
    ) -> Result<(), DropReason> {
        if let Some((epoch, before)) = self.newest.get(&head.from).copied() {
            if head.epoch <= epoch {
                return Err(DropReason::Replayed);
            }
            self.by_salt.remove(&before);
        } else if self.newest.len() >= MAX_SENDERS {
            self.by_salt.retain(|_, sender| sender.heard.elapsed() < SENDER_EXPIRY);
            let by_salt = &self.by_salt;
            self.newest.retain(|_, (_, salt)| by_salt.contains_key(salt));
            if self.newest.len() >= MAX_SENDERS {
                return Err(DropReason::Crowded);
            }
        }
        let mut window = Window::default();
        window.add(number);
        self.newest.insert(head.from, (head.epoch, salt));
        let sender = Sender { key, from: head.from, epoch: head.epoch, window, heard: Instant::now() };
        self.by_salt.insert(salt, sender);
        Ok(())
    }
}

fn open<'b>(key: &LessSafeKey, number: u64, sealed: &'b mut [u8]) -> Result<(Head, &'b [u8]), DropReason> {
    let inside = key.open_in_place(nonce(number), Aad::from([SEALED]), sealed);
    decode(inside.map_err(|_| DropReason::Unproved)?)
}

fn decode(inside: &[u8]) -> Result<(Head, &[u8]), DropReason> {
    postcard::take_from_bytes(inside).map_err(|_| DropReason::Malformed)
}

impl Head {
    fn of(self, body: &[u8]) -> Packet<'_> {
        Packet { kind: self.kind, from: self.from, body }
    }
}

/// Sliding replay window over the last 128 sequence numbers. Older numbers count as seen.
#[derive(Default)]
struct Window {
    top: u64,
    /// Bit `n` is set if `top - n` has been seen.
    seen: u128,
}

impl Window {
    fn has(&self, number: u64) -> bool {
        match self.top.checked_sub(number) {
            None => false,
            Some(below) if below < 128 => self.seen & (1 << below) != 0,
            Some(_) => true,
        }
    }

    fn add(&mut self, number: u64) {
        match number.checked_sub(self.top) {
            Some(above) => {
                let shifted = u32::try_from(above).ok().and_then(|above| self.seen.checked_shl(above));
                self.seen = shifted.unwrap_or(0) | 1;
                self.top = number;
            }
            None if self.top - number < 128 => self.seen |= 1 << (self.top - number),
            None => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn addr(n: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], n))
    }

    fn key(text: &str) -> ClusterKey {
        ClusterKey::derive(text).unwrap()
    }

    fn receive(senders: &mut Senders, packet: &[u8], source: u16) -> Result<Vec<u8>, DropReason> {
        senders.open(&mut packet.to_vec(), addr(source)).map(|packet| packet.body.to_vec())
    }

    #[test]
    fn each_packet_is_accepted_once() {
        let key = key("a secret of the tests");
        let (sealer, _) = halves(addr(1), 1, Some(&key));
        let (_, mut senders) = halves(addr(2), 1, Some(&key));
        let packets: Vec<_> = (0..200u8).map(|n| sealer.seal(Kind::Table, &[n])).collect();
        // Order and source address do not matter, because the seal authenticates the sender.
        assert_eq!(receive(&mut senders, &packets[150], 9), Ok(vec![150]));
        assert_eq!(receive(&mut senders, &packets[149], 1), Ok(vec![149]));
        assert_eq!(receive(&mut senders, &packets[199], 1), Ok(vec![199]));
        for again in [150, 149, 199, 0] {
            assert_eq!(receive(&mut senders, &packets[again], 1), Err(DropReason::Replayed), "{again}");
        }
        assert_eq!(receive(&mut senders, &packets[198], 1), Ok(vec![198]));
        for size in [0, 1, 27, 1000] {
            assert!(sealer.seal(Kind::Membership, &vec![0; size]).len() <= size + OVERHEAD);
        }
    }

    #[test]
    fn newer_process_invalidates_older_packets() {
        let key = key("a secret of the tests");
        let (_, mut senders) = halves(addr(2), 1, Some(&key));
        let (old, _) = halves(addr(1), 5, Some(&key));
        let kept = old.seal(Kind::Table, b"a");
        let never_seen = old.seal(Kind::Table, b"b");
        assert!(receive(&mut senders, &kept, 1).is_ok());
        let (new, _) = halves(addr(1), 6, Some(&key));
        assert!(receive(&mut senders, &new.seal(Kind::Table, b"c"), 1).is_ok());
        assert_eq!(receive(&mut senders, &never_seen, 1), Err(DropReason::Replayed));
        assert_eq!(receive(&mut senders, &kept, 1), Err(DropReason::Replayed));
        assert!(receive(&mut senders, &new.seal(Kind::Table, b"d"), 1).is_ok());
    }

    #[test]
    fn sender_is_accepted_after_raising_its_epoch() {
        let key = key("a secret of the tests");
        let (_, mut senders) = halves(addr(2), 1, Some(&key));
        let (before, _) = halves(addr(1), 5, Some(&key));
        assert!(receive(&mut senders, &before.seal(Kind::Table, b"a"), 1).is_ok());
        // Started later, but with a clock that was set back.
        let (sealer, mut own) = halves(addr(1), 3, Some(&key));
        let unheard = sealer.seal(Kind::Table, b"b");
        assert_eq!(receive(&mut senders, &unheard, 1), Err(DropReason::Replayed));
        let heard = own.sealer(addr(1), 6).seal(Kind::Table, b"c");
        assert_eq!(receive(&mut senders, &heard, 1), Ok(b"c".to_vec()));
        for back in [unheard, heard] {
            assert_eq!(receive(&mut own, &back, 1), Err(DropReason::Replayed), "reflected packet");
        }
    }

    #[test]
    fn unauthenticated_packets_are_rejected() {
        let other = key("b secret of the tests");
        let key = key("a secret of the tests");
        let (sealer, mut own) = halves(addr(1), 1, Some(&key));
        let (_, mut senders) = halves(addr(2), 1, Some(&key));
        let (untrusted, _) = halves(addr(1), 1, Some(&other));
        assert_eq!(receive(&mut senders, &untrusted.seal(Kind::Table, b"a"), 1), Err(DropReason::Unproved));
        let (clear, _) = halves(addr(1), 1, None);
        assert_eq!(receive(&mut senders, &clear.seal(Kind::Table, b"a"), 1), Err(DropReason::Malformed));
        let packet = sealer.seal(Kind::Table, b"a");
        assert_eq!(receive(&mut own, &packet, 1), Err(DropReason::Replayed), "reflected packet");
        for n in 0..packet.len() {
            let mut changed = packet.clone();
            changed[n] ^= 1;
            assert!(receive(&mut senders, &changed, 1).is_err(), "accepted with byte {n} modified");
            assert!(receive(&mut senders, &packet[..n], 1).is_err(), "accepted when truncated to {n} bytes");
        }
        assert!(receive(&mut senders, &packet, 1).is_ok());
        assert_eq!(senders.by_salt.len(), 1, "unauthenticated senders are not tracked");
    }

    #[test]
    fn plaintext_packet_must_match_its_source_address() {
        let (sealer, _) = halves(addr(1), 1, None);
        let (_, mut senders) = halves(addr(2), 1, None);
        let packet = sealer.seal(Kind::Membership, b"a");
        assert_eq!(receive(&mut senders, &packet, 1), Ok(b"a".to_vec()));
        assert_eq!(receive(&mut senders, &packet, 9), Err(DropReason::Unproved));
        let sealed = halves(addr(1), 1, Some(&key("a secret of the tests"))).0.seal(Kind::Table, b"a");
        assert_eq!(receive(&mut senders, &sealed, 1), Err(DropReason::Malformed));
    }

    #[test]
    fn the_number_of_senders_is_bounded() {
        let key = key("a secret of the tests");
        let (_, mut senders) = halves(addr(2), 1, Some(&key));
        let from = |n: u32| SocketAddr::from((n.to_be_bytes(), 1));
        for n in 0..MAX_SENDERS as u32 {
            let packet = halves(from(n), 1, Some(&key)).0.seal(Kind::Table, b"a");
            assert!(receive(&mut senders, &packet, 1).is_ok());
        }
        let more = halves(from(1 << 20), 1, Some(&key)).0.seal(Kind::Table, b"a");
        assert_eq!(receive(&mut senders, &more, 1), Err(DropReason::Crowded));
        let known = halves(from(0), 2, Some(&key)).0.seal(Kind::Table, b"a");
        assert!(receive(&mut senders, &known, 1).is_ok(), "a restarted sender reuses its slot");
    }
}
