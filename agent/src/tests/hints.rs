//! Tests for the forwarding of informational responses.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use http::{HeaderMap, Request};
use piko_tunnel::limits::MAX_INFORMATIONAL;

use super::Tunnel;
use super::recorder::Recorder;

/// Returns the informational heads of a response, and its final status.
async fn heads(kind: &str) -> (Vec<(u16, HeaderMap)>, u16) {
    let service = Recorder::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let get = Request::get(format!("http://client.example/{kind}/")).body(()).unwrap();
    let (mut response, _) = tunnel.send(get, true).await;
    let mut seen = Vec::new();
    let last = poll_fn(|cx| {
        while let Poll::Ready(Some(Ok(hint))) = response.poll_informational(cx) {
            seen.push((hint.status().as_u16(), hint.headers().clone()));
        }
        Pin::new(&mut response).poll(cx)
    });
    let last = tokio::time::timeout(std::time::Duration::from_secs(20), last).await;
    let status = last.expect("a response within 20 s").unwrap().status().as_u16();
    (seen, status)
}

#[tokio::test]
async fn early_hints_reach_the_node() {
    let (seen, status) = heads("hints").await;
    assert_eq!(status, 200);
    let [(103, headers)] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!(headers["link"], "a");
}

/// 100 is left to the node, hop-by-hop and Piko headers are removed, and the count is capped at the node's limit.
#[tokio::test]
async fn informational_responses_are_sanitized_and_bounded() {
    let (seen, status) = heads("hundred").await;
    assert_eq!((seen.len(), status), (MAX_INFORMATIONAL, 200));
    for (status, headers) in &seen {
        assert_eq!((*status, headers.len()), (103, 1), "{headers:?}");
        assert_eq!(headers["link"], "a");
    }
}
