//! Node and agent logs: their contents, and resilience when they cannot be written.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};

use piko_test_support::client::{get, send};
use piko_test_support::program::{Node, Program, ShellWrapper, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};

use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");

/// A failed log write must not panic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unwritable_log_blocks_neither_startup_nor_requests() {
    let program = ShellWrapper::new(piko(), "", ">/dev/full 2>&1");
    let node = Node::start(&program.path, &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(&program.path, node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    for _ in 0..20 {
        assert_eq!(get(node.proxy, "/", &[ENDPOINT]).await.unwrap().status, 200);
    }
    assert_eq!(node.program.log(), "", "nothing could be written");
}

/// Waits for the access log line of the request for `path`.
async fn line(program: &Program, path: &str) -> Value {
    eventually(&format!("the line of {path} is there"), || async {
        let parsed = |line: &str| serde_json::from_str::<Value>(line).ok();
        program.log().lines().filter_map(parsed).find(|line| line["path"] == path)
    })
    .await
}

/// The request ID correlates all logs, whichever node the client connects to.
#[tokio::test]
async fn request_id_is_shared_by_node_agent_and_service() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let agent =
        agent(piko(), nodes[0].upstream, &format!("my-endpoint/{},down/{}", service.addr, free_addr()), &[]);
    for (index, node) in nodes.iter().enumerate() {
        node.routes("my-endpoint", 200).await;
        let given = [ENDPOINT, ("x-request-id", "order-7/a")];
        let own = format!("/own-{index}");
        let made = format!("/made-{index}");
        let response = get(node.proxy, &own, &given).await.unwrap();
        let echoed: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(echoed["headers"]["x-request-id"], json!(["order-7/a"]));
        assert_eq!(response.header("x-request-id"), "order-7/a");
        let response = get(node.proxy, &made, &[ENDPOINT]).await.unwrap();
        let echoed: Value = serde_json::from_slice(&response.body).unwrap();
        let id = echoed["headers"]["x-request-id"][0].as_str().unwrap().to_owned();
        assert_eq!((id.len(), response.header("x-request-id")), (32, &*id));
        assert_eq!(response.header("x-piko-forward"), "", "between nodes only");
        for (path, id) in [(&own, "order-7/a"), (&made, &id)] {
            assert_eq!(line(&node.program, path).await["request_id"], *id);
            assert_eq!(line(&agent, path).await["request_id"], *id);
        }
        // Error responses from both node and agent include the ID.
        for (path, endpoint) in [("/failed", "nobody"), ("/refused", "down")] {
            let path = format!("{path}-{index}");
            let failed = eventually("the request fails with the final code", || async {
                let response =
                    get(node.proxy, &path, &[("x-piko-endpoint", endpoint), ("x-request-id", "a\"b")])
                        .await
                        .ok()?;
                let body: Value = serde_json::from_slice(&response.body).unwrap();
                let code = ["endpoint_unknown", "service_refused"].contains(&response.header("x-piko-error"));
                code.then_some((response.header("x-request-id").to_owned(), body))
            })
            .await;
            assert_eq!((&*failed.0, &failed.1["request_id"]), ("a\"b", &json!("a\"b")), "{endpoint}");
            assert_eq!(line(&node.program, &path).await["request_id"], "a\"b");
        }
    }
    let here = line(&nodes[0].program, "/own-0").await;
    let there = line(&nodes[1].program, "/own-1").await;
    assert_eq!((&here["agent"], &there["agent"]), (&Value::Null, &here["upstream"]), "{there}");
}

/// A full pipe with a stuck reader must not block requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_log_reader_drops_lines_not_requests() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    // Open the pipe, but do not read it.
    let mut reader = std::fs::File::options().read(true).write(true).open(&pipe).unwrap();
    let program = ShellWrapper::new(piko(), "", &format!("2>'{}'", pipe.display()));
    let node = Node::start(&program.path, &[], &["--proxy.access-log.request-headers.allow-list=x-long"]);
    node.ready().await;
    let long = "x".repeat(60 << 10);
    let lost = || node.metric("piko_log_lines_lost_total");
    let before = lost().await;
    // The log queue holds 4 MiB.
    for _ in 0..100 {
        let response = get(node.proxy, "/", &[ENDPOINT, ("x-long", &long)]).await.unwrap();
        assert_eq!(response.status, 502);
    }
    let lost = lost().await - before;
    assert!((10.0..100.0).contains(&lost), "{lost} lines of 100 were lost");
    let notice = tokio::task::spawn_blocking(move || {
        let mut lines = BufReader::new(&mut reader).lines().map_while(Result::ok);
        lines.find(|line| line.contains("log lines were lost"))
    });
    let notice: Value = serde_json::from_str(&notice.await.unwrap().unwrap()).unwrap();
    assert!(notice["lines"].as_u64().is_some_and(|lines| (1..=100).contains(&lines)), "{notice}");
}

#[tokio::test]
async fn access_log_honors_fields_and_filters() {
    let fields = "path,status,bytes_in,bytes_out,protocol,user_agent,first_byte_ms,queue_ms";
    let fields = format!("--proxy.access-log.fields={fields}");
    let logs = ["--log.format=logfmt", fields.as_str(), "--proxy.access-log.min-status=500"];
    let node = Node::start(piko(), &[], &logs);
    node.ready().await;
    let service = Service::start("one").await;
    let logs =
        ["--log.format=text", "--access-log.fields=status,error", "--access-log.sample-one-in=1000000"];
    let endpoints = format!("my-endpoint/{},down/{}", service.addr, free_addr());
    let agent = agent(piko(), node.upstream, &endpoints, &logs);
    node.routes("my-endpoint", 200).await;
    assert_eq!(get(node.proxy, "/good", &[ENDPOINT]).await.unwrap().status, 200);
    let agent_name = [("user-agent", "two \"words\""), ("x-piko-endpoint", "down")];
    let failed = eventually("the agent reports the service error", || async {
        let response = get(node.proxy, "/bad", &agent_name).await.ok()?;
        (response.header("x-piko-error") == "service_refused").then_some(response)
    })
    .await;
    let line = eventually("the failed request is logged", || async {
        let log = node.program.log();
        log.lines()
            .find(|line| line.contains("path=/bad ") && line.contains("first_byte_ms"))
            .map(str::to_owned)
    })
    .await;
    let length = failed.body.len();
    let expected = format!("status=502 bytes_in=0 bytes_out={length} queue_ms=");
    assert!(line.contains(&expected), "{line}");
    assert!(line.contains(r#"protocol=HTTP/1.1 user_agent="two \"words\"" target=piko::access"#), "{line}");
    assert!(
        line.starts_with("ts=") && line.contains(" level=info msg=request ") && !line.contains("method"),
        "{line}"
    );
    assert!(!node.program.log().contains("/good"), "below min_status");
    let agent_line = eventually("the agent's log has the failure", || async {
        agent.log().lines().find(|line| line.contains("request status=502")).map(str::to_owned)
    })
    .await;
    assert!(agent_line.ends_with("request status=502 error=\"service_refused\""), "{agent_line}");
}

/// Parses a numeric field from a line in any log format.
fn number(line: &str, name: &str) -> Option<f64> {
    let (_, rest) =
        line.split_once(&format!("{name}=")).or_else(|| line.split_once(&format!("\"{name}\":")))?;
    rest.split([' ', ',', '}']).next()?.parse().ok()
}

#[tokio::test]
async fn agent_log_separates_connect_time_from_first_byte_time() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    for format in ["json", "logfmt", "text"] {
        let flags = [&*format!("--log.format={format}")];
        let agent = agent(piko(), node.upstream, &format!("{format}/{}", service.addr), &flags);
        node.routes(format, 200).await;
        let response = get(node.proxy, "/slow/30", &[("x-piko-endpoint", format)]).await.unwrap();
        assert_eq!(response.status, 200);
        let lines = eventually("both requests are logged", || async {
            let log = agent.log();
            let lines: Vec<_> =
                log.lines().filter(|l| l.contains("first_byte_ms")).map(str::to_owned).collect();
            (lines.len() == 2).then_some(lines)
        })
        .await;
        let [first, second] = [&lines[0], &lines[1]];
        assert!(number(first, "connect_ms") <= number(first, "first_byte_ms"), "{first}");
        assert!(number(first, "connect_ms") > Some(0.0), "{first}");
        assert_eq!(number(second, "connect_ms"), None, "a pooled connection was reused: {second}");
        assert!(number(second, "first_byte_ms") >= Some(30.0), "{second}");
        assert!(number(second, "first_byte_ms") <= number(second, "duration_ms"), "{second}");
    }
}

/// Returns the `Server-Timing` entries for `path`, in milliseconds by name.
async fn timing(node: &Node, path: &str) -> BTreeMap<String, f64> {
    let response = get(node.proxy, path, &[ENDPOINT]).await.unwrap();
    assert_eq!(response.status, 200);
    let parts = response.header("server-timing").split(", ").filter_map(|part| part.split_once(";dur="));
    let number = |text: &str| text.split(';').next().unwrap().parse().unwrap();
    parts.map(|(name, rest)| (name.to_owned(), number(rest))).collect()
}

#[tokio::test]
async fn server_timing_is_sent_when_enabled() {
    let nodes = cluster(piko(), 2, &["--proxy.server-timing"]).await;
    let silent = Node::start(piko(), &[nodes[0].gossip], &[]);
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    for node in nodes.iter().chain([&silent]) {
        node.routes("my-endpoint", 200).await;
    }
    for node in &nodes {
        let times = timing(node, "/slow/20").await;
        let names: Vec<_> = times.keys().map(String::as_str).collect();
        assert_eq!(names, ["piko-node", "piko-queue", "piko-upstream"], "only the first node adds them");
        assert!(times["piko-upstream"] >= 20.0, "{times:?}");
    }
    assert_eq!(timing(&silent, "/").await, BTreeMap::new(), "off by default");
    // One of the two agents cannot reach its service, so requests sent to it first are retried.
    let _down = agent(piko(), nodes[1].upstream, &format!("my-endpoint/{}", free_addr()), &[]);
    eventually("a request is retried", || async {
        timing(&nodes[0], "/").await.contains_key("piko-retries").then_some(())
    })
    .await;
}

/// Waits for the log line with this message and trace ID.
async fn traced_line(program: &Program, message: &str, trace: &str) -> Value {
    eventually(&format!("{message:?} is logged"), || async {
        let parsed = |line: &str| serde_json::from_str::<Value>(line).ok();
        let log = program.log();
        log.lines().filter_map(parsed).find(|line| line["message"] == message && line["trace_id"] == trace)
    })
    .await
}

#[tokio::test]
async fn agent_and_node_log_the_same_trace_id_and_byte_counts() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[1].routes("my-endpoint", 200).await;
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let parent = format!("00-{trace}-00f067aa0ba902b7-01");
    let headers = [ENDPOINT, ("traceparent", &*parent)];
    let response = send(nodes[1].proxy, "POST", "/", &headers, "some words".into()).await.unwrap();
    assert_eq!(response.status, 200);
    for program in [&nodes[1].program, &agent] {
        let line = traced_line(program, "request", trace).await;
        assert_eq!(
            (&line["bytes_in"], &line["bytes_out"]),
            (&json!(10), &json!(response.body.len())),
            "{line}"
        );
    }
}

#[tokio::test]
async fn tunnel_logs_one_line_for_all_its_endpoints() {
    let node = &cluster(piko(), 1, &[]).await[0];
    let service = Service::start("one").await;
    let endpoints: Vec<_> = (0..10).map(|n| format!("e{n}/{}", service.addr)).collect();
    let _agent = agent(piko(), node.upstream, &endpoints.join(","), &[]);
    let line = eventually("the agent connection is logged", || async {
        let parsed = |line: &str| serde_json::from_str::<Value>(line).ok();
        let log = node.program.log();
        log.lines().filter_map(parsed).find(|line| line["message"] == "agent connected")
    })
    .await;
    assert_eq!(line["endpoints"], "e0, e1, e2, e3, e4, e5, e6, e7 and 2 more");
    assert_eq!(line["agent.version"], env!("CARGO_PKG_VERSION"));
    assert!(!node.program.log().contains("\"e9\""), "{}", node.program.log());
}

/// U+202E would show the rest of the line from right to left.
#[tokio::test]
async fn a_path_cannot_reverse_a_line_in_any_format() {
    for format in ["text", "logfmt", "json"] {
        let node = Node::start(piko(), &[], &[&format!("--log.format={format}")]);
        node.ready().await;
        get(node.proxy, "/reversed\u{202e}gnp.exe", &[ENDPOINT]).await.unwrap();
        let logged = node.program.line_with("/reversed").await;
        assert!(logged.contains("202e") && !logged.contains('\u{202e}'), "{format}: {logged:?}");
    }
}
