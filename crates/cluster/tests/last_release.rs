//! Wire compatibility with the last release, which shares a cluster with this version during a rolling upgrade.
//!
//! The bytes were recorded from 0.2.0 and are updated only with a release. If the format must change, raise its version
//! and note in the CHANGELOG that all nodes must be upgraded at once (docs/guides/upgrades.md).

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use piko_cluster::encoding::{decode, decode_identity, encode, encode_identity};
use piko_cluster::{Change, Identity, Listing, Message};

/// One message of each type as encoded by the release, in hexadecimal.
const RECORDED: &str = include_str!("0.2.0.txt");

fn messages() -> Vec<(&'static str, Message)> {
    let owner = || "node-1".parse().unwrap();
    let listed = Listing { upstreams: 3, out: 1, agents: [7, 300, 0, 0, 0, 0, 0, 0], ..Listing::default() };
    let change = |route: &str, listed| Change { route: route.parse().unwrap(), listed };
    let changes = || vec![change("shop", listed), change("tcp:acme/db", Listing::default())];
    let (epoch, seq) = (1_767_225_600_000, 5);
    let to = vec![("10.0.0.2:8003".parse().unwrap(), 9), ("[fd00::1]:8003".parse().unwrap(), 10)];
    vec![
        ("delta", Message::Delta { owner: owner(), epoch, base: 4, changes: changes() }),
        ("heartbeat", Message::Heartbeat { identity: identity(), version: 6, seq }),
        ("pull", Message::Pull { epoch, have: 2 }),
        ("snapshot", Message::Snapshot { owner: owner(), epoch, version: 6, endpoints: changes() }),
        ("bye", Message::Bye { owner: owner(), epoch, seq }),
        ("missed", Message::Missed { owner: owner(), epoch, base: 4, changes: changes() }),
        ("links", Message::Links { owner: owner(), epoch, seq, to }),
    ]
}

fn identity() -> Identity {
    Identity {
        id: "node-1".parse().unwrap(),
        epoch: 1_767_225_600_000,
        proxy_addr: "10.0.0.1:8000".into(),
        admin_addr: "10.0.0.1:8002".into(),
        peer_addr: "10.0.0.1:8004".into(),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn wire_format_matches_last_release() {
    let recorded = |name: &str| {
        let line = RECORDED.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        line.unwrap_or_default()
    };
    for (name, message) in messages() {
        assert_eq!(hex(&encode(&message)), recorded(name), "{name}: encoding differs from the release");
        assert_eq!(
            decode(&bytes(recorded(name))),
            Some(message),
            "{name}: decoding differs from the release"
        );
    }
    assert_eq!(hex(&encode_identity(&identity()).unwrap()), recorded("identity"));
    assert_eq!(decode_identity(&bytes(recorded("identity"))), Some(identity()));
}

/// The release decodes with `postcard::from_bytes`, which ignores trailing bytes.
#[test]
fn priorities_follow_a_message_that_the_release_can_decode() {
    for (name, released) in messages() {
        let mut message = released.clone();
        let (Message::Delta { changes, .. }
        | Message::Missed { changes, .. }
        | Message::Snapshot { endpoints: changes, .. }) = &mut message
        else {
            continue;
        };
        changes[0].listed.priority = 7;
        let encoded = encode(&message);
        assert_eq!(encoded, [encode(&released), vec![7, 0]].concat(), "{name}");
        assert_eq!(postcard::from_bytes::<Message>(&encoded[1..]).unwrap(), released, "{name}");
        assert_eq!(decode(&encoded), Some(message), "{name}");
    }
}
