//! The `compress` policy, with curl as the client.

use std::process::Stdio;

use axum::Router;
use axum::body::Body;
use axum::extract::RawQuery;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::{installed, require, within};
use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

fn text(lines: usize) -> String {
    (0..lines).map(|n| format!("line {n}\n")).collect()
}

/// Responds with the headers in the query. `status`, `lines` and `endless` describe the rest.
async fn respond(RawQuery(query): RawQuery) -> Response {
    let mut response = Response::new(Body::from(text(50_000)));
    response.headers_mut().insert("content-type", "text/html; charset=utf-8".parse().unwrap());
    for (name, value) in url::form_urlencoded::parse(query.unwrap_or_default().as_bytes()).into_owned() {
        match name.as_str() {
            "status" => *response.status_mut() = value.parse().unwrap(),
            "lines" => *response.body_mut() = text(value.parse().unwrap()).into(),
            "endless" => {
                *response.body_mut() =
                    Body::from_stream(stream::iter([std::io::Result::Ok(value)]).chain(stream::pending()))
            }
            _ => drop(
                response
                    .headers_mut()
                    .insert(name.parse::<http::HeaderName>().unwrap(), value.parse().unwrap()),
            ),
        }
    }
    response
}

/// The agent is on a second node.
async fn start() -> ([Node; 2], Program, AbortOnDropHandle<()>) {
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fixed = json!([{"path": "/fixed", "respond": {"status": 200, "body": text(500)}}]);
    let endpoints = json!({
        "*": {"compress": true},
        "site": {"routes": fixed},
        "off": {"compress": false},
        "events": {"compress": {"types": ["text/event-stream"], "encodings": ["gzip", "br", "zstd"]}},
    });
    let file = dir.path().join("piko.yaml");
    std::fs::write(&file, json!({"proxy": {"endpoints": endpoints}}).to_string()).unwrap();
    let flag = format!("--config.path={}", file.display());
    let first = Node::start(piko(), &[], &[&flag]);
    let second = Node::start(piko(), &[first.gossip], &[&flag]);
    let names = ["site", "off", "events"].map(|name| format!("{name}/{}", listener.local_addr().unwrap()));
    let service =
        tokio::spawn(async { axum::serve(listener, Router::new().fallback(respond)).await.unwrap() });
    second.ready().await;
    let agent = agent(piko(), second.upstream, &names.join(","), &[]);
    for name in ["site", "off", "events"] {
        first.routes(name, 200).await;
    }
    ([first, second], agent, AbortOnDropHandle::new(service))
}

fn curl(node: &Node, endpoint: &str, coding: &str, path: &str) -> Command {
    let mut curl = Command::new(installed("curl"));
    curl.args(["-sSiN", "--compressed", "--noproxy", "*", "-H", &format!("accept-encoding: {coding}"), "-H"]);
    curl.args([format!("host: {endpoint}.test"), format!("http://{}{path}", node.proxy)]).kill_on_drop(true);
    curl
}

#[tokio::test]
async fn every_coding_decodes_and_no_stream_is_delayed() {
    require!("curl");
    let ([node, _other], _agent, _service) = start().await;
    for coding in ["zstd", "br", "gzip"] {
        for (path, body) in [("/?etag=%22v1%22", text(50_000)), ("/fixed", text(500))] {
            let output = curl(&node, "site", coding, path).output().await.unwrap();
            let response = String::from_utf8(output.stdout).unwrap();
            let (head, decoded) = response.split_once("\r\n\r\n").unwrap();
            let head = head.to_lowercase();
            assert!(output.status.success() && decoded == body, "{coding} {head}");
            assert!(
                head.contains(&format!("content-encoding: {coding}"))
                    && head.contains("vary: accept-encoding"),
                "{head}"
            );
            assert_eq!(
                head.contains(&format!("etag: \"v1-piko-{coding}\"")),
                path.contains("etag"),
                "{head}"
            );
        }
        for (endpoint, kind, is_compressed) in [
            ("site", "plain", true),
            ("site", "plain&content-length=2000", true),
            ("site", "event-stream", false),
            ("events", "event-stream", true),
        ] {
            let path = format!("/?content-type=text/{kind}&endless=first-event");
            let mut child = curl(&node, endpoint, coding, &path).stdout(Stdio::piped()).spawn().unwrap();
            let mut stdout = child.stdout.take().unwrap();
            let mut seen = String::new();
            while !seen.ends_with("first-event") {
                seen.push(within("the first event", stdout.read_u8()).await.unwrap().into());
            }
            assert_eq!(seen.to_lowercase().contains("content-encoding"), is_compressed, "{seen}");
        }
    }
}

#[tokio::test]
async fn other_responses_stay_as_they_are() {
    let ([node, _other], _agent, _service) = start().await;
    let accepts = ("accept-encoding", "gzip");
    for (host, query, header, varies) in [
        ("off", "", accepts, false),
        ("site", "", ("accept-encoding", "identity"), true),
        ("site", "", ("range", "bytes=0-9"), true),
        ("site", "", ("cache-control", "no-transform"), true),
        ("site", "", ("x-amz-date", "20260101T000000Z"), true),
        ("site", "&cache-control=public,no-transform", accepts, false),
        ("site", "&status=206&content-range=bytes%200-9/99", accepts, true),
        ("site", "&content-type=image/png", accepts, false),
        ("site", "&content-encoding=deflate", accepts, false),
        ("site", "&lines=3", accepts, false),
    ] {
        let mut headers = vec![("x-piko-endpoint", host), header];
        headers.extend((header.0 != accepts.0).then_some(accepts));
        let response = get(node.proxy, &format!("/?etag=%22v1%22{query}"), &headers).await.unwrap();
        assert!(
            response.text().starts_with("line 0") && response.header("etag") == "\"v1\"",
            "{query} {header:?}"
        );
        assert_eq!(response.header("vary") == "accept-encoding", varies, "{query} {header:?}");
    }
    let headers = [("x-piko-endpoint", "site"), accepts, ("if-none-match", "W/\"v1\"")];
    let unchanged = get(node.proxy, "/?status=304&lines=0&etag=%22v1%22", &headers).await.unwrap();
    assert_eq!(
        (unchanged.status, unchanged.header("etag"), unchanged.header("content-encoding")),
        (304, "W/\"v1\"", "")
    );
}
