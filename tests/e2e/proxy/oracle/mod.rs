//! Differential test: each random request goes to a recording service both directly and through one or two nodes and an
//! agent. The service and the client may only see the differences listed in docs/reference/http-behavior.md, which
//! `normalize_request` and `normalize_response` implement.
//!
//! `PIKO_ORACLE_CASES` sets the number of cases and `PIKO_ORACLE_SEED` reproduces a run. Failing cases are shrunk.

#![allow(clippy::print_stderr, reason = "prints the seed that reproduces a failure")]

mod case;
mod client;
mod recorder;
mod recorder_h2;
mod table;
mod wire;

use std::net::SocketAddr;

use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::within;
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestRng, TestRunner};

use case::{Body, Case, Framing, Headers, Version, nominated};
use recorder::Recorder;
use wire::ReadMessage;

use crate::piko;

/// Enough to cover each pair of choices in a few seconds. 100,000 cases take half an hour.
const CASES: u32 = 600;
/// `PIKO_ORACLE_SEED` selects other cases.
const SEED: u64 = 1;

/// Hop-by-hop headers (RFC 9110, section 7.6.1) and framing headers, which each hop rewrites.
const HOP_BY_HOP: [&str; 7] =
    ["connection", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"];

/// Percent-encodes a target as the tunnel does.
fn encode_target(target: &str) -> String {
    let query = target.find('?').unwrap_or(target.len());
    let encoded = |part: &str, not_here: &[char]| {
        let utf8 = String::from_utf8(wire::bytes(part)).is_ok();
        let one = |char: char| match not_here.contains(&char) || !utf8 && !char.is_ascii() {
            true => format!("%{:02X}", u32::from(char)),
            false => char.to_string(),
        };
        part.chars().map(one).collect::<String>()
    };
    encoded(&target[..query], &['<', '>', '`']) + &encoded(&target[query..], &['<', '>', '"'])
}

/// Returns whether a node accepts `id` as a client's request ID.
fn is_id(id: &str) -> bool {
    (1..=128).contains(&id.len()) && id.chars().all(|char| char.is_ascii_graphic())
}

/// Checks `x-request-id`: a valid client ID is kept, otherwise the node generates one, which is removed here.
fn check_request_id(seen: &mut ReadMessage, case: &Case, direct: bool) -> Result<(), String> {
    const ID: &str = "x-request-id";
    let of = |headers: &Headers| {
        let ids = headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case(ID));
        ids.map(|(_, value)| value.clone()).collect::<Vec<_>>()
    };
    let nominated =
        nominated(&case.headers, case.nominated).is_some_and(|name| name.eq_ignore_ascii_case(ID));
    if matches!(&of(&case.headers)[..], [id] if is_id(id)) && !nominated {
        return Ok(());
    }
    let read = of(&seen.headers);
    if !direct && !matches!(&read[..], [id] if id.len() == 32 && is_id(id)) {
        return Err(format!("the service reads {read:?} for an x-request-id"));
    }
    seen.headers.retain(|(name, _)| name != ID);
    Ok(())
}

/// Removes the permitted differences from a request.
fn normalize_request(mut seen: ReadMessage, case: &Case) -> ReadMessage {
    seen.line = match seen.line.split_once(' ') {
        Some((method, target)) => format!("{method} {}", encode_target(target)),
        None => seen.line,
    };
    let nominated = nominated(&case.headers, case.nominated).map(str::to_ascii_lowercase);
    let upgrade = seen.header("upgrade").map(str::to_owned);
    seen.headers.retain(|(name, _)| {
        !HOP_BY_HOP.contains(&name.as_str())
            && !name.starts_with("x-forwarded-")
            && !matches!(name.as_str(), "x-piko-endpoint" | "x-real-ip" | "forwarded" | "expect")
            && !name.contains(['_', '"'])
            && nominated.as_ref() != Some(name)
    });
    seen.headers.extend(upgrade.map(|protocol| ("upgrade".to_owned(), protocol)));
    let length = case.framing == Framing::Length;
    seen.headers.retain(|(name, _)| name != "content-length" || length);
    // Multiple `cookie` headers are joined (RFC 9113, section 8.2.3).
    let cookies: Vec<_> =
        seen.headers.iter().filter(|(name, _)| name == "cookie").map(|(_, value)| value.clone()).collect();
    seen.headers.retain(|(name, _)| name != "cookie");
    if !cookies.is_empty() {
        seen.headers.push(("cookie".into(), cookies.join("; ")));
    }
    if !matches!(&case.framing, Framing::Chunked(chunks) if chunks.announced) {
        seen.trailers.clear();
    }
    sorted(seen)
}

/// Removes the permitted differences from a response.
fn normalize_response(mut seen: ReadMessage, case: &Case) -> ReadMessage {
    let nominated = nominated(&case.response.headers, case.response.nominated).map(str::to_ascii_lowercase);
    let nominated = nominated.filter(|_| !case.switches());
    let own_id = case.response.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("x-request-id"));
    let dated = case.response.headers.iter().any(|(name, _)| name == "Date");
    let length = case.response.framing == Framing::Length && !case.switches();
    let switched = seen.header("upgrade").filter(|_| seen.line == "101").map(str::to_owned);
    seen.headers.retain(|(name, _)| {
        !HOP_BY_HOP.contains(&name.as_str())
            && (name != "date" || dated)
            && (name != "x-request-id" || own_id)
            && (name != "content-length" || length)
            && nominated.as_ref() != Some(name)
    });
    seen.headers.extend(switched.map(|protocol| ("upgrade".to_owned(), protocol)));
    let announced = matches!(&case.response.framing, Framing::Chunked(chunks) if chunks.announced);
    match case.version {
        Version::Http10 => {
            seen.trailers.clear();
            seen.hints.clear();
        }
        Version::Http11 if !case.te && !announced => seen.trailers.clear(),
        _ => {}
    }
    sorted(seen)
}

/// Sorts headers by name, since the order of different names is not significant (RFC 9110, section 5.3).
fn sorted(mut seen: ReadMessage) -> ReadMessage {
    let sort = |headers: &mut Headers| headers.sort_by(|a, b| a.0.cmp(&b.0));
    sort(&mut seen.headers);
    sort(&mut seen.trailers);
    seen.hints.iter_mut().for_each(sort);
    seen
}

/// Runs a case. Returns the normalized request seen by the service and response seen by the client.
async fn exchange(
    case: &Case,
    to: SocketAddr,
    recorder: &Recorder,
    direct: bool,
) -> Result<(ReadMessage, ReadMessage), String> {
    recorder.script(&case.response);
    let use_http2 = if direct { recorder.speaks_h2 } else { case.version == Version::Http2 };
    let result = match case.version {
        _ if use_http2 => client::send_http2(to, case).await,
        version => {
            let stays = version != Version::Http10 && !case.response.early && !direct;
            client::send_http1(to, case, stays).await
        }
    };
    let response = result.map_err(|error| format!("no answer: {error}"))?;
    if let Some(code) = response.header("x-piko-error") {
        return Err(format!("answered {code} instead of its service"));
    }
    let mut recorded = recorder.recorded().ok_or("the service has read nothing")?;
    check_request_id(&mut recorded, case, direct)?;
    if case.response.early {
        recorded.body = Body::default();
    }
    Ok((normalize_request(recorded, case), normalize_response(response, case)))
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// A recording service behind two nodes and an agent.
struct Fixture {
    runtime: tokio::runtime::Runtime,
    nodes: Vec<Node>,
    recorder: Recorder,
    _agent: Program,
}

impl Fixture {
    /// With `h2`, the service speaks HTTP/2.
    fn open(h2: bool) -> Fixture {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (nodes, recorder, agent) = runtime.block_on(async {
            // Scripted 503s cause no ejection, because the only upstream is never ejected.
            let nodes = cluster(piko(), 2, &["--proxy.access-log.disable"]).await;
            let recorder = if h2 { Recorder::start_h2().await } else { Recorder::start().await };
            let scheme = if h2 { "h2c" } else { "http" };
            let endpoint = format!("oracle/{scheme}://{}", recorder.addr);
            let agent = agent(piko(), nodes[0].upstream, &endpoint, &["--access-log.disable"]);
            for node in &nodes {
                node.routes("oracle", 200).await;
            }
            (nodes, recorder, agent)
        });
        Fixture { runtime, nodes, recorder, _agent: agent }
    }

    /// Sends a case directly and through the tunnel, and fails if the service or client sees a difference.
    fn compare(&self, case: &Case) -> Result<(), String> {
        self.runtime.block_on(within(&format!("{case:?}"), async {
            let direct = exchange(case, self.recorder.addr, &self.recorder, true).await;
            let (recorded, read) = direct.map_err(|e| format!("directly: {e}"))?;
            let node = &self.nodes[usize::from(case.relayed)];
            let (recorded_through, read_through) = exchange(case, node.proxy, &self.recorder, false).await?;
            if recorded != recorded_through {
                return Err(format!("the service reads\n{recorded_through:#?}\ninstead of\n{recorded:#?}"));
            }
            if read != read_through {
                return Err(format!("the client reads\n{read_through:#?}\ninstead of\n{read:#?}"));
            }
            Ok(())
        }))
    }
}

/// Runs random cases from `strategy` against an HTTP/2 or HTTP/1 service.
fn compare_all(h2: bool, strategy: &impl Strategy<Value = Case>) {
    let fixture = Fixture::open(h2);
    let cases = number("PIKO_ORACLE_CASES").and_then(|n| n.try_into().ok()).unwrap_or(CASES);
    let seed = number("PIKO_ORACLE_SEED").unwrap_or(SEED);
    eprintln!("PIKO_ORACLE_SEED={seed} PIKO_ORACLE_CASES={cases}");
    let mut bytes = [1; 16];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let config = Config { cases, failure_persistence: None, max_shrink_iters: 2_000, ..Config::default() };
    // Bodies consume many random numbers and need no unpredictability, so use the fast generator.
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::XorShift, &bytes));
    let outcome = runner.run(strategy, |case| fixture.compare(&case).map_err(TestCaseError::fail));
    if let Err(failure) = outcome {
        panic!("PIKO_ORACLE_SEED={seed}: {failure}");
    }
}

#[test]
fn tunnel_is_transparent_to_an_http1_service() {
    compare_all(false, &case::cases());
}

#[test]
fn tunnel_is_transparent_to_an_http2_service() {
    compare_all(true, &case::cases_for_h2_services());
}

/// Covers every combination of method, version and framing, against both kinds of service.
#[test]
fn every_method_version_and_framing_is_preserved() {
    for h2 in [false, true] {
        let fixture = Fixture::open(h2);
        for case in table::cases() {
            if let Err(difference) = fixture.compare(&case) {
                panic!("HTTP/2 service: {h2}\n{case:#?}\n{difference}");
            }
        }
    }
}
