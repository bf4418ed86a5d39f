//! Differential test: each random request goes to a recording service both directly and through one or two nodes and an
//! agent. The service and the client may only see the differences listed in docs/reference/http-behavior.md, which
//! `normalize_request` and `normalize_response` implement.
//!
//! `PIKO_ORACLE_CASES` sets the number of cases and `PIKO_ORACLE_SEED` reproduces a run. Failing cases are shrunk.

#![allow(clippy::print_stderr, reason = "prints the seed that reproduces a failure")]

mod access;
mod case;
mod client;
mod recorder;
mod recorder_h2;
mod table;
mod wire;

use std::net::SocketAddr;

use piko_test_support::program::{Node, Program, cluster};
use piko_test_support::{eventually, free_addr, within};
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestRng, TestRunner};
use serde_json::json;

use access::{Access, tls_relay};
use case::{Body, Case, Framing, Headers, Version, nominated};
use recorder::Recorder;
use wire::ReadMessage;

use crate::certificates::tls::Files;
use crate::piko;
use crate::tokens::{KEY, token_for};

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
    let nominated = if case.switches() { None } else { nominated };
    let own_id = case.response.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("x-request-id"));
    let dated = case.response.headers.iter().any(|(name, _)| name == "Date");
    let length = case.response.framing == Framing::Length && !case.switches();
    let switched = if seen.line == "101" { seen.header("upgrade").map(str::to_owned) } else { None };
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
    for hint in &mut seen.hints {
        sort(hint);
    }
    seen
}

/// Runs a case. Returns the normalized request seen by the service and response seen by the client.
async fn exchange(
    case: &Case,
    (to, origin): (SocketAddr, &str),
    recorder: &Recorder,
    direct: bool,
) -> Result<(ReadMessage, ReadMessage), String> {
    recorder.script(&case.response);
    let use_http2 = if direct { recorder.speaks_h2 } else { case.version == Version::Http2 };
    let result = match case.version {
        _ if use_http2 => client::send_http2(to, case).await,
        version => {
            let stays = version != Version::Http10 && !case.response.early && !direct;
            client::send_http1(to, origin, case, stays).await
        }
    };
    let response = result.map_err(|error| format!("no answer: {error}"))?;
    if let Some(code) = response.header("x-piko-error") {
        return Err(format!("answered {code} instead of its service"));
    }
    let mut recorded = recorder.recorded().ok_or("the service has read nothing")?;
    recorded.validate().and(response.validate())?;
    check_request_id(&mut recorded, case, direct || !origin.is_empty())?;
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
    access: Access,
    /// For each node, where HTTP/1 and HTTP/2 clients connect.
    addrs: Vec<[SocketAddr; 2]>,
    /// What precedes the targets.
    origin: String,
    recorder: Recorder,
    _running: (Vec<Node>, Vec<Program>, Files),
}

impl Fixture {
    /// With `h2`, the service speaks HTTP/2.
    fn open(h2: bool, access: Access) -> Fixture {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let recorder =
            runtime.block_on(async { if h2 { Recorder::start_h2().await } else { Recorder::start().await } });
        let files = Files::make();
        let service = format!("{}://{}", if h2 { "h2c" } else { "http" }, recorder.addr);
        let mut proxy = json!({"access_log": {"disable": true}});
        let mut listener = json!({"endpoint_id": "oracle", "addr": service});
        let mut origin = String::new();
        match access {
            Access::Plain => {}
            Access::Tls => proxy["tls"] = json!({"cert": files.path("cert"), "key": files.path("key")}),
            Access::Policies => {
                proxy["endpoints"] = json!({"oracle": {"compress": true, "routes": [{"path": "/moved-away", "redirect": "/"}]}});
            }
            Access::ForwardProxy => {
                proxy["auth"] = json!({"hmac_secret_key": KEY});
                listener =
                    json!({"endpoint_id": "oracle", "protocol": "tcp", "destinations": [recorder.addr]});
                origin = service;
            }
        }
        let config = |name: &str, config: serde_json::Value| {
            std::fs::write(files.path(name), config.to_string()).unwrap();
            files.flag("config.path", name)
        };
        // Scripted 503s cause no ejection, because the only upstream is never ejected.
        let nodes = runtime.block_on(cluster(
            piko(),
            2,
            &[&config(
                "server.yaml",
                json!({"proxy": proxy, "cluster": {"secret": if access == Access::Tls { KEY } else { "" }}}),
            )],
        ));
        let url = |addr| format!("--connect.url=http://{addr}");
        let agent = config("agent.yaml", json!({"listeners": [listener], "access_log": {"disable": true}}));
        let mut programs = vec![Program::start(piko(), &["agent".into(), agent, url(nodes[0].upstream)])];
        let addrs = Vec::from_iter(nodes.iter().map(|node| match access {
            Access::Plain | Access::Policies => [node.proxy; 2],
            Access::Tls => {
                ["http/1.1", "h2"].map(|alpn| runtime.block_on(tls_relay(node.proxy, &files, alpn)))
            }
            Access::ForwardProxy => {
                let addr = free_addr();
                let args = [
                    "forward",
                    "proxy",
                    &addr.to_string(),
                    "oracle",
                    &url(node.proxy),
                    "--connect.token",
                    &token_for(&["oracle"]),
                ]
                .map(str::to_owned);
                programs.push(Program::start(piko(), &args));
                [addr; 2]
            }
        }));
        let probe = table::cases().swap_remove(0);
        for [addr, _] in &addrs {
            runtime.block_on(eventually("the node routes", || async {
                client::send_http1(*addr, &origin, &probe, false).await.ok().filter(|seen| seen.line == "200")
            }));
        }
        Fixture { runtime, access, addrs, origin, recorder, _running: (nodes, programs, files) }
    }

    /// Sends a case directly and through the tunnel, and fails if the service or client sees a difference.
    fn compare(&self, case: &Case) -> Result<(), String> {
        self.runtime.block_on(within(&format!("{case:?}"), async {
            let direct = exchange(case, (self.recorder.addr, ""), &self.recorder, true).await;
            let (recorded, read) = direct.map_err(|e| format!("directly: {e}"))?;
            let to = self.addrs[usize::from(case.relayed)][usize::from(case.version == Version::Http2)];
            let (mut recorded_through, mut read_through) =
                exchange(case, (to, &self.origin), &self.recorder, false).await?;
            self.access.undo(&mut recorded_through, &recorded);
            self.access.undo(&mut read_through, &read);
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
fn compare_all(h2: bool, access: Access, strategy: &impl Strategy<Value = Case>) {
    let fixture = Fixture::open(h2, access);
    let default = if access == Access::Plain { CASES } else { CASES / 3 };
    let cases = number("PIKO_ORACLE_CASES").and_then(|n| n.try_into().ok()).unwrap_or(default);
    let seed = number("PIKO_ORACLE_SEED").unwrap_or(SEED);
    eprintln!("PIKO_ORACLE_SEED={seed} PIKO_ORACLE_CASES={cases}");
    let mut bytes = [1; 16];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let config = Config { cases, failure_persistence: None, max_shrink_iters: 2_000, ..Config::default() };
    // Bodies consume many random numbers and need no unpredictability, so use the fast generator.
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::XorShift, &bytes));
    let outcome =
        runner.run(strategy, |case| fixture.compare(&access.adapt(case)).map_err(TestCaseError::fail));
    if let Err(failure) = outcome {
        panic!("PIKO_ORACLE_SEED={seed}: {failure}");
    }
}

#[test]
fn tunnel_is_transparent_to_an_http1_service() {
    compare_all(false, Access::Plain, &case::cases());
}

#[test]
fn tls_is_transparent() {
    compare_all(false, Access::Tls, &case::cases());
}

#[test]
fn routes_and_compression_are_transparent() {
    compare_all(false, Access::Policies, &case::cases());
}

#[test]
fn forward_proxy_is_transparent() {
    compare_all(false, Access::ForwardProxy, &case::cases());
}

#[test]
fn tunnel_is_transparent_to_an_http2_service() {
    compare_all(true, Access::Plain, &case::cases_for_h2_services());
}

/// Covers every combination of method, version and framing, against both kinds of service.
#[test]
fn every_method_version_and_framing_is_preserved() {
    for h2 in [false, true] {
        let fixture = Fixture::open(h2, Access::Plain);
        for case in table::cases() {
            if let Err(difference) = fixture.compare(&case) {
                panic!("HTTP/2 service: {h2}\n{case:#?}\n{difference}");
            }
        }
    }
}
