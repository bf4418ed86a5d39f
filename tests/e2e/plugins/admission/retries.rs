//! `request.retry` and `set-fallbacks`: bodies, limits, hooks and the evidence that they leave.

use std::sync::Mutex;

use piko_test_support::client::{HttpResponse, get_h2};
use piko_test_support::eventually;
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::site::{Event, PASSWORD, Party, SECRET, Site, secret_of};
use crate::plugins::probe::read_until;
use crate::tokens::{KEY, bearer};
use crate::tunnels::lines::gauge;

/// Makes `p0` retry at `b`.
pub(super) const RETRY: [(&str, &str); 2] = [("x-p0", "allow | set-endpoint b"), ("x-p0-retry", "with-body")];
pub(super) const A_FAILS: (&str, &str) = ("x-fail", "a");

pub(super) async fn site(endpoints: Value, plugins: &[&str]) -> Site {
    let site = Site::start().await;
    site.configure(json!({ "endpoints": endpoints }), plugins).await;
    site
}

/// Sends a request for `a` to the node without agents. Returns what the services got.
pub(super) async fn send(
    site: &Site,
    method: &str,
    headers: &[&[(&str, &str)]],
    body: &[u8],
) -> (HttpResponse, Vec<Event>) {
    let headers = [&headers.concat()[..], &[("x-piko-endpoint", "a")]].concat();
    let (response, mut events) = site.send(1, (method, "/"), &headers, body).await;
    events.retain(|event| event.party == Party::Service);
    (response, events)
}

fn all<'r>(response: &'r HttpResponse, name: &str) -> Vec<&'r str> {
    response.headers.get_all(name).iter().map(|value| value.to_str().unwrap()).collect()
}

fn served(response: &HttpResponse) -> (u16, String) {
    (response.status, response.text())
}

fn bodies(events: &[Event]) -> Vec<String> {
    events.iter().map(|event| String::from_utf8(event.body.clone().unwrap().into()).unwrap()).collect()
}

/// The line of the node without agents that contains `text`.
pub(super) async fn logged(site: &Site, text: &str) -> Value {
    eventually(&format!("the log has {text:?}"), || async {
        site.nodes[1].program.log().lines().find(|line| line.contains(text)).map(|line| line.parse().unwrap())
    })
    .await
}

#[tokio::test]
async fn earlier_plugins_run_once_and_later_ones_for_each_attempt() {
    let site = site(json!({}), &["*", "*", "*"]).await;
    let headers = [
        ("x-piko-endpoint", "a"),
        ("x-p0", "set-header x-tenant acme; set-response-header x-from p0"),
        ("x-p1", "set-header x-first yes | set-endpoint b"),
        ("x-p1-retry", "with-body"),
        ("x-p2", "set-response-header x-from p2"),
        ("x-tag", "one"),
        A_FAILS,
    ];
    let (response, events) = site.send(1, ("GET", "/"), &headers, b"").await;
    let name = |event: &Event| {
        if let Party::Plugin(name) = &event.party { name.clone() } else { event.endpoint.clone() }
    };
    assert_eq!(Vec::from_iter(events.iter().map(name)), ["p0", "p1", "p2", "a", "p1", "p2", "b"]);
    assert_eq!([events[6].header("x-tenant"), events[6].header("x-first")], ["acme", ""]);
    assert_eq!(
        (all(&response, "x-seen-by"), all(&response, "x-from")),
        (vec!["p2", "p1", "p0"], vec!["p0", "p2"])
    );

    for completed in ["p2 completed one: 503 retried", "p2 completed one: 200", "p0 completed one: 200"] {
        logged(&site, completed).await;
    }
    assert_eq!(site.nodes[1].program.log().matches("completed one").count(), 4);
    let line = logged(&site, "attempts").await;
    assert_eq!(json!([line["attempts"], line["tries"], line["endpoint"]]), json!(["a=503 b=200", 2, "b"]));
    assert_eq!(site.nodes[1].metric("piko_proxy_retries_total").await, 1.0);
}

#[tokio::test]
async fn a_retry_sends_the_body_from_before_the_edits() {
    let site = site(json!({}), &["*", "*", "a"]).await;
    let retry = [("x-p1-retry", "with-body"), A_FAILS];
    for (edits, expected) in [
        (&[("x-p1", "allow | set-endpoint b")][..], ["order", "order"]),
        (&[("x-p1", "read-body | set-endpoint b"), ("x-p1-prefix", "1:")], ["1:order", "order"]),
        (&[("x-p1", "transform | set-endpoint b")], ["ORDER", "order"]),
        (&[("x-p1", "allow | set-endpoint b"), ("x-p2", "read-body"), ("x-p2-prefix", "2:")], ["2:order"; 2]),
        (
            &[("x-p0", "read-body"), ("x-p0-prefix", "0:"), ("x-p1", "transform | set-endpoint b")],
            ["0:ORDER", "0:order"],
        ),
        (&[("x-p0", "transform"), ("x-p1", "allow | set-endpoint b")], ["ORDER"; 2]),
    ] {
        let (response, events) = send(&site, "POST", &[&retry, edits], b"order").await;
        assert_eq!((response.status, bodies(&events)), (200, expected.map(String::from).into()), "{edits:?}");
        assert_eq!(events[1].header("content-length"), expected[1].len().to_string(), "{edits:?}");
    }
    let reading = [("x-p0", "allow | set-endpoint b"), ("x-p0-retry", "after-reading"), A_FAILS];
    assert_eq!(bodies(&send(&site, "POST", &[&reading], b"order").await.1), ["order"; 2]);
}

#[tokio::test]
async fn a_body_that_is_gone_cannot_be_sent_again() {
    let site = site(json!({}), &["*"]).await;
    let large = "x".repeat(300_000);
    for script in ["allow | set-endpoint b", "read-body | set-endpoint b", "transform | set-endpoint b"] {
        let (response, events) =
            send(&site, "POST", &[&[("x-p0", script), RETRY[1], A_FAILS]], large.as_bytes()).await;
        assert_eq!(
            (served(&response), response.header("x-retry")),
            ((503, "a".into()), "too-large"),
            "{script}"
        );
        assert_eq!(bodies(&events)[0].len(), large.len(), "it still streams");
    }
    for (script, method, length) in [("set-method GET", "GET", ""), ("allow", "POST", "0")] {
        let script = format!("allow | set-endpoint b; {script}");
        let headers = [("x-p0", script.as_str()), ("x-p0-retry", "without-body"), A_FAILS];
        let (response, events) = send(&site, "POST", &[&headers], large.as_bytes()).await;
        assert_eq!((served(&response), bodies(&events)[1].as_str()), ((200, "b".into()), ""));
        assert_eq!([events[1].header(":method"), events[1].header("content-length")], [method, length]);
    }
    // Nothing has been read for an endpoint without an upstream, not even by a transform.
    for script in ["set-endpoint absent", "set-endpoint absent; transform"] {
        let script = format!("{script} | set-endpoint b");
        let (_, events) = send(&site, "POST", &[&[("x-p0", &script), RETRY[1]]], large.as_bytes()).await;
        assert!(bodies(&events) == [large.clone()], "{script}");
    }
}

#[tokio::test]
async fn an_abandoned_upload_is_reset_and_goes_on_at_the_next_endpoint() {
    let site = site(json!({}), &["*"]).await;
    let mut stream = TcpStream::connect(site.nodes[1].proxy).await.unwrap();
    let head = "POST / HTTP/1.1\r\nhost: a.test\r\ntransfer-encoding: chunked\r\nx-refuse: a\r\n\
                x-p0: allow | set-endpoint b\r\nx-p0-retry: with-body\r\n\r\n4\r\nhalf\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    eventually("the request is retried", || async {
        (site.nodes[1].metric("piko_proxy_retries_total").await > 0.0).then_some(())
    })
    .await;
    stream.write_all(b"5\r\n, all\r\n0\r\n\r\n").await.unwrap();
    assert!(read_until(&mut stream, "\r\n\r\n").await.starts_with("HTTP/1.1 200"));
    let events = Mutex::new(Vec::new());
    let mut events = eventually("both services have read to the end", || async {
        let mut events = events.lock().unwrap();
        events.extend(site.take_events().into_iter().filter(|event| event.party == Party::Service));
        (events.len() == 2).then(|| events.clone())
    })
    .await;
    events.sort_by(|a, b| a.endpoint.cmp(&b.endpoint));
    assert_eq!([events[0].body.as_deref(), events[1].body.as_deref()], [None, Some(&b"half, all"[..])]);
}

#[tokio::test]
async fn retries_and_fallbacks_share_one_limit() {
    let site = site(json!({}), &["*", "*"]).await;
    let (response, events) = send(&site, "GET", &[&[RETRY[1], A_FAILS]], b"").await;
    assert_eq!((response.status, response.header("x-retry"), events.len()), (503, "forbidden", 5));
    let (response, events) =
        send(&site, "GET", &[&[RETRY[1], ("x-p1", "set-fallbacks b"), ("x-fail", "a,b")]], b"").await;
    assert_eq!(Vec::from_iter(events.iter().map(|event| event.endpoint.as_str())), ["a", "b", "a", "b", "a"]);
    assert_eq!((response.status, response.header("x-retry")), (503, "forbidden"));
}

#[tokio::test]
async fn a_denial_is_final_and_a_retry_stays_in_its_tenant() {
    let site = Site::start().await;
    let closed = json!({ "access": { "allow_ips": ["192.0.2.0/24"] } });
    let proxy = json!({ "auth": { "hmac_secret_key": KEY }, "endpoints": { "c": closed } });
    site.configure(proxy, &["*", "*"]).await;
    let token = bearer(json!({ "piko": { "endpoints": ["a", "b", "c"], "tenants": ["acme"] } }));
    let common = [("authorization", token.as_str()), RETRY[1], A_FAILS];
    for (headers, services) in [
        (&[("x-p0", "set-endpoint c | set-endpoint b")][..], 0),
        (&[("x-p0", "allow | set-endpoint c | set-endpoint b")], 1),
        (&[("x-p0", "allow | set-endpoint d | set-endpoint b")], 1),
        (&[("x-p0", "allow | set-endpoint acme/b")], 1),
        (&[RETRY[0], ("x-p1", "deny")], 0),
    ] {
        let (response, events) = send(&site, "GET", &[&common, headers], b"").await;
        assert_eq!(
            (response.status, response.header("x-retry"), events.len()),
            (403, "forbidden", services),
            "{headers:?}"
        );
    }
    let (response, _) = send(&site, "GET", &[&common, &[("x-p0", "set-endpoint acme/b")]], b"").await;
    assert_eq!(served(&response), (200, "acme/b".into()), "the token permits that tenant");
}

#[tokio::test]
async fn the_nodes_own_error_passes_each_plugin_once() {
    let site = site(json!({}), &["*", "*"]).await;
    let (response, _) = send(&site, "GET", &[&[("x-p1", "set-endpoint absent")]], b"").await;
    assert_eq!(
        (response.header("x-piko-error"), all(&response, "x-seen-by")),
        ("endpoint_unknown", vec!["p1", "p0"])
    );
}

#[tokio::test]
async fn an_overloaded_endpoint_gives_way_and_each_attempt_takes_its_own_permit() {
    let site = Site::start().await;
    let limits = json!({ "queue_timeout": "10ms", "per_endpoint": 1 });
    site.configure(json!({ "limits": limits }), &["*"]).await;
    let (_, events) = send(&site, "GET", &[&[RETRY[1], A_FAILS]], b"").await;
    assert_eq!(events.len(), 5, "a retry at the same endpoint does not wait for its own permit");

    let mut stream = TcpStream::connect(site.nodes[1].proxy).await.unwrap();
    let head = "POST / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 100000\r\nexpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    read_until(&mut stream, "100 Continue").await;
    assert_eq!(send(&site, "GET", &[], b"").await.0.header("x-piko-error"), "endpoint_overloaded");
    for headers in [&RETRY[..], &[("x-p0", "set-fallbacks b")]] {
        assert_eq!(served(&send(&site, "POST", &[headers], b"order").await.0), (200, "b".into()));
    }
}

#[tokio::test]
async fn the_first_response_stands_if_every_fallback_is_skipped() {
    let closed = json!({ "access": { "allow_ips": ["192.0.2.0/24"] }, "headers": { "response": { "set": { "x-of": "b" } } } });
    let site = site(json!({ "b": closed }), &["a", "a", "c"]).await;
    let headers = [("x-p0", "set-fallbacks b,c"), ("x-p2", "deny"), ("x-tag", "one"), A_FAILS];
    let (response, events) = send(&site, "POST", &[&headers], b"order").await;
    assert_eq!((served(&response), events.len()), ((503, "a".into()), 1));
    assert_eq!((all(&response, "x-seen-by"), response.header("x-of")), (vec!["p1", "p0"], ""));
    let line = logged(&site, "attempts").await;
    assert_eq!(
        json!([line["attempts"], line["endpoint"], line["rule"]]),
        json!(["a=503 b=skipped:access_denied c=skipped:403", "a", null])
    );
    logged(&site, "p2 completed one: 403 retried").await;
    logged(&site, "p1 completed one: 503 none").await;

    // A later plugin can still retry it.
    let retry = [("x-p1", "allow | set-endpoint d"), ("x-p1-retry", "with-body")];
    assert_eq!(bodies(&send(&site, "POST", &[&headers, &retry], b"order").await.1), ["order"; 2]);
}

#[tokio::test]
async fn a_fallback_of_another_protocol_is_skipped() {
    let site = site(json!({}), &["*"]).await;
    let headers = [("connection", "upgrade"), ("upgrade", "piko-tcp"), ("x-p0", "set-fallbacks b")];
    for node in 0..2 {
        let (response, _) = site.send(node, ("GET", "/_piko/v1/tcp/absent"), &headers, b"").await;
        assert_eq!(response.header("x-piko-error"), "endpoint_unknown");
    }
    assert!(logged(&site, "attempts").await["attempts"].as_str().unwrap().contains("b=skipped:"));
}

#[tokio::test]
async fn a_fallback_has_its_own_routes_and_is_not_sent_back_by_a_router() {
    let site = site(json!({ "b": { "routes": [{ "path": "/", "endpoint": "d" }] } }), &["*", "*", "d"]).await;
    let headers = [("x-p0", "set-fallbacks b"), ("x-p1", "set-endpoint c"), ("x-fail", "c")];
    let (response, _) = send(&site, "GET", &[&headers], b"").await;
    assert_eq!((served(&response), all(&response, "x-seen-by")), ((200, "d".into()), vec!["p2", "p1", "p0"]));
}

#[tokio::test]
async fn a_route_applies_again_when_an_attempt_returns_to_its_endpoint() {
    let site = site(json!({ "a": { "routes": [{ "path": "/", "endpoint": "c" }] } }), &["*"]).await;
    let retry = [("x-p0", "allow | set-endpoint a"), RETRY[1]];
    for script in [&retry[..], &[("x-p0", "set-fallbacks a")]] {
        let (_, events) = send(&site, "GET", &[script, &[("x-fail", "c")]], b"").await;
        assert!(events.len() > 1 && events.iter().all(|event| event.endpoint == "c"), "{events:?}");
    }
}

#[tokio::test]
async fn a_later_router_does_not_undo_a_retry() {
    let site = site(json!({}), &["*", "a"]).await;
    for (script, expected) in [(RETRY[0].1, &["c", "b"][..]), ("allow", &["c"; 5])] {
        let headers = [("x-p0", script), RETRY[1], ("x-p1", "set-endpoint c"), ("x-fail", "c")];
        let (_, events) = send(&site, "GET", &[&headers], b"").await;
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.endpoint.as_str())), expected);
    }
}

#[tokio::test]
async fn a_fallback_gets_the_identity_but_no_key_of_the_first_endpoint() {
    let site = Site::start().await;
    let first = json!({ "headers": { "request": { "set": { "x-role": secret_of("a") } } } });
    site.configure(
        json!({ "endpoints": { "a": first, "c": { "access": site.basic_auth() } } }),
        &["a", "*", "a"],
    )
    .await;
    let headers = [
        ("x-p0", "set-header x-tenant acme; set-header x-api-key k; append-path ?page=2&key=k"),
        ("x-p1", "set-fallbacks b,c"),
        ("x-p2", "set-header x-note for-a; append-path &for=a"),
        ("x-role", "forged"),
        ("x-note", "forged"),
        ("authorization", PASSWORD),
        A_FAILS,
    ];
    let (_, events) = send(&site, "GET", &[&headers], b"").await;
    let seen = |at: usize| {
        [":path", "x-tenant", "x-api-key", "x-note", "x-role", "authorization"]
            .map(|name| events[at].header(name))
    };
    assert_eq!(seen(0), ["/?page=2&key=k&for=a", "acme", "k", "for-a", &secret_of("a"), ""]);
    assert_eq!(seen(1), ["/?page=2", "acme", "", "", "", ""]);
}

#[tokio::test]
async fn a_key_goes_with_the_endpoint_that_its_plugin_has_chosen() {
    let site = site(json!({}), &["a", "*"]).await;
    let keys = async |headers: &[(&str, &str)]| {
        let events = send(&site, "GET", &[headers, &[("x-fail", "a,c")]], b"").await.1;
        Vec::from_iter(events.iter().map(|event| format!("{}:{}", event.endpoint, event.header("x-key"))))
    };
    let own = "set-header x-key 1 | set-endpoint b; set-header x-key 2";
    assert_eq!(keys(&[("x-p0", own), RETRY[1]]).await, ["a:1", "b:2"]);
    let router = "set-endpoint c; set-header x-key 3";
    assert_eq!(keys(&[("x-p0", router), ("x-p1", "set-fallbacks b")]).await, ["c:3", "b:"]);
    assert_eq!(keys(&[("x-p0", &format!("{router}; set-fallbacks b"))]).await, ["c:3", "b:3"]);
    assert_eq!(keys(&[("x-p0", "set-fallbacks b"), ("x-p1", router)]).await, ["c:3", "b:"]);
    let same = "set-endpoint a; set-header x-key 4";
    let onward = "set-endpoint a; set-fallbacks b";
    assert_eq!(keys(&[("x-p0", same), ("x-p1", "set-fallbacks b")]).await, ["a:4", "b:"]);
    assert_eq!(keys(&[("x-p0", router), ("x-p1", onward)]).await, ["a:3", "b:"]);
}

#[tokio::test]
async fn a_key_follows_the_routes_of_the_endpoint_that_its_plugin_has_chosen() {
    let site = site(json!({ "c": { "routes": [{ "path": "/", "endpoint": "d" }] } }), &["*", "*"]).await;
    let keys = async |headers: &[(&str, &str)]| {
        let events = send(&site, "GET", &[headers, &[("x-fail", "d")]], b"").await.1;
        Vec::from_iter(events.iter().map(|event| format!("{}:{}", event.endpoint, event.header("x-key"))))
    };
    let router = "set-endpoint c; set-header x-key 3";
    let retry = ("x-p1-retry", "with-body");
    assert_eq!(keys(&[("x-p0", router), ("x-p1", "set-fallbacks b")]).await, ["d:3", "b:"]);
    assert_eq!(keys(&[("x-p0", "set-fallbacks b"), ("x-p1", router)]).await, ["d:3", "b:"]);
    assert_eq!(keys(&[("x-p0", router), ("x-p1", "allow | set-endpoint b"), retry]).await, ["d:3", "b:"]);
    assert_eq!(keys(&[("x-p0", router), retry]).await, ["d:3"; 5]);
}

#[tokio::test]
async fn a_password_that_an_agent_has_checked_reaches_no_service() {
    let site = site(json!({}), &["*"]).await;
    let _agent = site.listen(("", Some("alice:wonderland"))).await;
    let passwords = async |node: usize, endpoint: &str, script: &[(&str, &str)]| {
        let common = [("x-piko-endpoint", endpoint), ("x-fail", "guarded,a"), ("authorization", PASSWORD)];
        let mut events = site.send(node, ("GET", "/"), &[&common[..], script].concat(), b"").await.1;
        events.retain(|event| event.party == Party::Service);
        assert!(events.iter().all(|event| event.header("x-piko-forward").is_empty()));
        Vec::from_iter(events.iter().map(|event| event.header("authorization").to_owned()))
    };
    for node in 0..2 {
        for script in [&RETRY[..], &[("x-p0", "set-fallbacks b")]] {
            assert_eq!(passwords(node, "guarded", script).await, ["", ""], "{script:?}");
            assert_eq!(passwords(node, "a", script).await, [PASSWORD; 2], "this one is for the services");
        }
        assert_eq!(passwords(node, "guarded", &[RETRY[1]]).await, [""; 5], "the agent still gets it");
        assert_eq!(passwords(node, "absent", &[("x-p0", "set-fallbacks guarded,b")]).await, ["", ""]);
        let passed_on = format!("allow | set-endpoint b; set-header authorization {PASSWORD}");
        assert_eq!(passwords(node, "guarded", &[("x-p0", &passed_on), RETRY[1]]).await, ["", PASSWORD]);
    }

    site.configure(json!({ "limits": { "queue_timeout": "10ms", "per_endpoint": 1 } }), &["*"]).await;
    let mut stream = TcpStream::connect(site.nodes[0].proxy).await.unwrap();
    let head = format!(
        "POST / HTTP/1.1\r\nhost: guarded.test\r\nauthorization: {PASSWORD}\r\n\
         content-length: 100000\r\nexpect: 100-continue\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    read_until(&mut stream, "100 Continue").await;
    assert_eq!(passwords(0, "guarded", &RETRY).await, [""], "the endpoint is full");
}

#[tokio::test]
async fn a_secret_in_the_path_or_body_keeps_a_request_from_other_endpoints() {
    let site = site(json!({}), &["a", "*", "a"]).await;
    let path = format!("append-path bot{SECRET}");
    for edit in [
        &[("x-p0", path.as_str())][..],
        &[("x-p2", &path)],
        &[("x-p2", "read-body"), ("x-p2-prefix", SECRET)],
    ] {
        let (response, events) =
            send(&site, "POST", &[edit, &[("x-p1", "set-fallbacks b"), A_FAILS]], b"order").await;
        assert_eq!((served(&response), events.len()), ((503, "a".into()), 1), "{edit:?}");
    }
}

#[tokio::test]
async fn a_fallback_that_its_listener_denies_gives_way_to_the_next() {
    for guard in [(" --allow-ip=192.0.2.0/24", None), ("", Some("alice:wonderland"))] {
        let site = site(json!({}), &["*"]).await;
        let _agent = site.listen(guard).await;
        for node in 0..2 {
            let headers = [("x-piko-endpoint", "a"), ("x-p0", "set-fallbacks guarded,b"), A_FAILS];
            assert_eq!(
                served(&site.send(node, ("GET", "/"), &headers, b"").await.0),
                (200, "b".into()),
                "{guard:?}"
            );
        }
    }
}

#[tokio::test]
async fn plugins_see_all_cookies_and_their_forwarding_headers_arrive() {
    let site = site(json!({}), &["*"]).await;
    let script =
        "set-header x-real-ip 192.0.2.7; set-header x-forwarded-port 8443; set-header forwarded for=_hidden";
    let headers = [("cookie", "theme=dark"), ("cookie", "session=42"), ("x-p0", script)];
    assert_eq!(get_h2(site.nodes[1].proxy, "http://a.test/", &headers).await.unwrap().status, 200);
    let events = site.take_events();
    assert_eq!(events[0].header("cookie"), "theme=dark; session=42");
    let arrived = ["x-real-ip", "x-forwarded-port", "forwarded"].map(|name| events[1].header(name));
    assert_eq!(arrived, ["192.0.2.7", "8443", "for=_hidden"]);
}

#[tokio::test]
async fn a_retry_is_not_sent_if_its_client_leaves_during_admission() {
    let auth = Service::start("auth").await;
    let guard =
        json!({ "forward_auth": { "url": format!("http://{}/slow/5000", auth.addr), "timeout": "1m" } });
    let site = site(json!({ "b": { "access": { "any_of": [guard] } } }), &["*"]).await;
    let headers = [RETRY[0], RETRY[1], A_FAILS].map(|(name, value)| format!("{name}: {value}\r\n")).concat();
    let mut client = TcpStream::connect(site.nodes[0].proxy).await.unwrap();
    client.write_all(format!("DELETE / HTTP/1.1\r\nhost: a.x\r\n{headers}\r\n").as_bytes()).await.unwrap();
    eventually("the retry is being admitted", || async { (auth.served() == 1).then_some(()) }).await;
    drop(client);
    gauge(&site.nodes[0], "piko_proxy_requests_in_flight", 0.0).await;
    let served = site.take_events().into_iter().filter(|event| event.party == Party::Service);
    assert_eq!(Vec::from_iter(served.map(|event| event.endpoint)), ["a"]);
}
