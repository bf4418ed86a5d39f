//! Nodes of the last release and of this version gossip with each other while a cluster is upgraded.
//!
//! The bytes are 0.2.0's. They change with a release, not with the code: where they have to, the format's version is
//! raised, and CHANGELOG says that all nodes change at once (docs/operations.md, "Upgrades").

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use piko_cluster::encoding::{decode, decode_identity, encode, encode_identity};
use piko_cluster::{Change, Identity, Listing, Message};

/// Each message of the contract once, as the release writes it: hexadecimal.
const RECORDED: &str = include_str!("0.2.0.txt");

fn messages() -> Vec<(&'static str, Message)> {
    let owner = || "node-1".parse().unwrap();
    let listed = Listing { upstreams: 3, out: 1, agents: [7, 300, 0, 0, 0, 0, 0, 0] };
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
        assert_eq!(hex(&encode(&message)), recorded(name), "{name}: the release has to read it");
        assert_eq!(decode(&bytes(recorded(name))), Some(message), "{name}: and is read");
    }
    assert_eq!(hex(&encode_identity(&identity()).unwrap()), recorded("identity"));
    assert_eq!(decode_identity(&bytes(recorded("identity"))), Some(identity()));
}
