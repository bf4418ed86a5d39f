//! Benchmarks of encoding, decoding, applying and querying a table of 10,000 endpoints.

use std::hint::black_box;
use std::net::SocketAddr;
use std::time::Duration;

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use piko_cluster::{Caps, Config, Event, Identity, Listing, Message, Replicator, encoding};
use piko_wire::RouteId;

const ENDPOINTS: u64 = 10_000;

fn identity(id: &str) -> Identity {
    let addr = |port: u16| format!("10.0.0.1:{port}");
    Identity {
        id: id.parse().expect("valid id"),
        epoch: 1,
        proxy_addr: addr(8000),
        admin_addr: addr(8002),
        peer_addr: addr(8004),
    }
}

fn node(id: &str) -> Replicator {
    let caps = Caps { nodes: 16, endpoints: 100_000 };
    Replicator::new(Config { identity: identity(id), caps, max_packet: 1400 })
}

fn route(number: u64) -> RouteId {
    format!("acme/endpoint-{number}").parse().expect("valid name")
}

/// The messages that transfer a full table.
fn table() -> Vec<Message> {
    let mut owner = node("owner");
    for number in 0..ENDPOINTS {
        owner.set_local(&route(number), Listing { upstreams: 1, ..Listing::default() }, Duration::ZERO);
    }
    owner.changes_since(1, 0)
}

/// A node that knows the owner but not its table.
fn follower() -> (Replicator, SocketAddr) {
    let mut follower = node("follower");
    let owner = SocketAddr::from(([10, 0, 0, 1], 1));
    follower.handle_event(Event::Up(owner, identity("owner")), Duration::ZERO);
    (follower, owner)
}

fn apply(follower: &mut Replicator, owner: SocketAddr, table: Vec<Message>) {
    for message in table {
        follower.handle_message(owner, message, Duration::ZERO).expect("sent by the owner");
    }
    while follower.state().has_backlog() {
        follower.handle_timeout(follower.timeout());
    }
}

fn replicate(criterion: &mut Criterion) {
    let table = table();
    criterion
        .bench_function("a table, written", |bench| bench.iter(|| encoding::encode_all(black_box(&table))));
    let written = encoding::encode_all(&table);
    criterion
        .bench_function("a table, read", |bench| bench.iter(|| encoding::decode_all(black_box(&written))));
    criterion.bench_function("a table, applied", |bench| {
        let run = |((mut follower, owner), table): ((Replicator, SocketAddr), Vec<Message>)| {
            apply(&mut follower, owner, table);
            follower
        };
        bench.iter_batched(|| (follower(), table.clone()), run, BatchSize::LargeInput);
    });
    let (mut follower, owner) = follower();
    apply(&mut follower, owner, table);
    let present = route(ENDPOINTS / 2);
    let gone = route(ENDPOINTS);
    assert!(follower.state().remote(&present).is_some() && follower.state().remote(&gone).is_none());
    criterion.bench_function("an endpoint of another node", |bench| {
        bench.iter(|| follower.state().remote(black_box(&present)))
    });
    criterion.bench_function("an endpoint that is nowhere", |bench| {
        bench.iter(|| follower.state().remote(black_box(&gone)))
    });
}

criterion_group!(benches, replicate);
criterion_main!(benches);
