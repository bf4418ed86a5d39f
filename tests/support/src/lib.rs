//! End-to-end test harness: real processes and sockets, free ports, and polling instead of sleeps.

#![allow(clippy::print_stderr, reason = "a failed test prints its processes' logs")]

pub mod balancer;
pub mod client;
pub mod go_agent;
pub mod http2;
#[doc(hidden)]
pub mod installed;
pub mod lan;
pub mod line;
pub mod nginx;
pub mod pebble;
pub mod program;
pub mod redis;
pub mod service;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

pub use installed::installed;

/// Timeout for any wait. It is generous because test machines are often busy.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Polls until `check` returns a value.
///
/// # Panics
/// If [`DEADLINE`] passes first. The message includes `what`.
pub async fn eventually<T, F>(what: &str, mut check: impl FnMut() -> F) -> T
where
    F: Future<Output = Option<T>>,
{
    let start = Instant::now();
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(start.elapsed() < DEADLINE, "not within {DEADLINE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Reports that the current test cannot run here. `make test` lists these lines at its end.
pub fn skip(reason: &str) {
    let line = format!("\nSKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or_default());
    // Unlike `eprintln!`, this is not captured.
    std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).expect("write to stderr");
}

/// Waits for `work`.
///
/// # Panics
/// If it takes longer than [`DEADLINE`].
pub async fn within<T>(what: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, work).await {
        Ok(done) => done,
        Err(_) => panic!("not within {DEADLINE:?}: {what}"),
    }
}

/// Returns a loopback address whose port is free for TCP and UDP, and is not handed out again in this process.
pub fn free_addr() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)))
}

/// Returns the first of `count` consecutive free ports.
///
/// The ports are below the ephemeral range (32768 and up on Linux), so that an outgoing connection cannot take one
/// before it is bound. The tests of Go clients and of the SDKs run at the same time, and use the ports from 32000.
pub fn free_ports(count: u16) -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    const FIRST: u32 = 12_000;
    const PORTS: u32 = 20_000;
    // Concurrent test runs start at different offsets.
    let begin = std::process::id().wrapping_mul(797);
    loop {
        let n = NEXT.fetch_add(count.into(), Ordering::SeqCst);
        // All counts share one sequence, so that a range never overlaps the ports of another call.
        let offset = begin.wrapping_add(n) % PORTS;
        if offset + u32::from(count) > PORTS {
            continue;
        }
        let Ok(first) = u16::try_from(FIRST + offset) else { continue };
        let free = |port: u16| {
            let addr = (Ipv4Addr::LOCALHOST, port);
            TcpListener::bind(addr).is_ok() && std::net::UdpSocket::bind(addr).is_ok()
        };
        if (first..first + count).all(free) {
            return first;
        }
    }
}
