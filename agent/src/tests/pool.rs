//! Tests for connection selection: idle connections that close, pinned connections, and client disconnects.

use std::time::Duration;

use http::Request;
use piko_test_support::eventually;

use super::recorder::{Read, Recorder};
use super::{Tunnel, head};

async fn start() -> (Recorder, Tunnel) {
    let service = Recorder::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    (service, tunnel)
}

fn post(path: &str) -> Request<()> {
    Request::post(format!("http://client.example{path}")).body(()).unwrap()
}

#[tokio::test]
async fn connections_are_reused() {
    let (service, tunnel) = start().await;
    for n in 0..50 {
        assert_eq!(tunnel.get("/ok/").await.body, "ok");
        assert_eq!(tunnel.request(post("/ok/"), Some("hello")).await.body, "ok", "{n}");
    }
    assert!(service.requests().iter().all(|(connection, ..)| *connection == 0));
}

/// The service closes an idle connection just as a request arrives.
#[tokio::test]
async fn retryable_request_is_retried_on_a_new_connection() {
    let (service, tunnel) = start().await;
    for _ in 0..5 {
        assert_eq!(tunnel.get("/second/").await.code(), (200, ""));
    }
    let read = service.requests();
    // The first request is sent once; each later one on the closing connection and again on a new one.
    assert_eq!(read.len(), 9, "{read:?}");
    // A request that may have been processed is not retried.
    let response = tunnel.request(post("/second/"), Some("hello")).await;
    assert_eq!(response.code(), (502, "service_closed"));
    assert_eq!(service.requests().len(), 1);
}

/// Requests of any method must survive a connection that closed while idle.
#[tokio::test]
async fn connection_closed_while_idle_is_skipped() {
    let (service, tunnel) = start().await;
    for n in 0..10 {
        // The service closes after the response without announcing it.
        assert_eq!(tunnel.request(post("/bye/"), Some("hello")).await.body, "ok");
        let mut seen = Vec::new();
        eventually("the service has closed", || {
            seen.extend(service.read());
            let closed = seen.contains(&Read::Closed(n));
            async move { closed.then_some(()) }
        })
        .await;
    }
    assert_eq!(tunnel.request(post("/ok/"), Some("hello")).await.body, "ok");
    assert_eq!(service.requests().len(), 1);
}

#[tokio::test]
async fn idle_connections_expire_before_the_announced_timeout() {
    let (service, tunnel) = start().await;
    assert_eq!(tunnel.get("/announce/").await.body, "ok");
    let mut seen = Vec::new();
    eventually("the agent closes the connection", || {
        seen.extend(service.read());
        let closed = seen.contains(&Read::Closed(0));
        async move { closed.then_some(()) }
    })
    .await;
}

/// NTLM and Negotiate authenticate a connection, so the next request on it would run as that user.
#[tokio::test]
async fn authenticated_connection_is_not_shared() {
    let (service, tunnel) = start().await;
    let with = |path: &str, authorization: &str| {
        let request = Request::get(format!("http://client.example{path}"));
        request.header("authorization", authorization).body(()).unwrap()
    };
    assert_eq!(tunnel.get("/ok/").await.body, "ok");
    for scheme in ["NTLM TlRM", "negotiate YII=", "Negotiate"] {
        assert_eq!(tunnel.request(with("/ok/", scheme), None).await.body, "ok");
        assert_eq!(tunnel.get("/ok/").await.body, "ok");
        let used: Vec<_> = service.requests().into_iter().map(|(connection, ..)| connection).collect();
        assert_ne!(used[used.len() - 2], used[used.len() - 1], "{scheme}");
    }
    // A challenge alone prevents reuse, because the connection may hold state from the first step.
    assert_eq!(tunnel.get("/ntlm/").await.status, 401);
    assert_eq!(tunnel.get("/ok/").await.body, "ok");
    let used: Vec<_> = service.requests().into_iter().map(|(connection, ..)| connection).collect();
    assert_ne!(used[0], used[1]);
    // Multi-step authentication cannot work without a client ID, so it fails instead of looping.
    let step = tunnel.request(with("/ntlm2/", "NTLM TlRM"), None).await;
    assert_eq!(step.code(), (501, "service_connection_auth"));
}

/// Once a client starts authenticating, all its requests use one connection, and no other client's do.
#[tokio::test]
async fn multi_step_authentication_pins_a_connection() {
    let (service, tunnel) = start().await;
    let from = |client: &str, addresses: &str, path: &str, step: Option<&str>| {
        let request = Request::get(format!("http://client.example{path}"));
        let request = request.header("x-piko-client", client).header("x-forwarded-for", addresses);
        let request = step.iter().fold(request, |r, step| r.header("authorization", *step));
        request.body(()).unwrap()
    };
    let used = || {
        let requests = service.requests();
        for (_, head, _) in &requests {
            assert!(!head.contains("x-piko-client"), "{head}");
        }
        requests.into_iter().map(|(connection, ..)| connection).collect::<Vec<_>>()
    };
    for client in ["anna", "bert"] {
        let request = |path, step| tunnel.request(from(client, "10.0.0.1", path, step), None);
        assert_eq!(request("/ntlm2/", Some("NTLM step1")).await.status, 401);
        assert_eq!(request("/ok/", Some("NTLM step3")).await.body, "ok");
        assert_eq!(request("/ok/", None).await.body, "ok");
    }
    let connections = used();
    assert!(connections[..3].iter().all(|c| *c == connections[0]), "{connections:?}");
    assert!(connections[3..].iter().all(|c| *c == connections[3]), "{connections:?}");
    assert_ne!(connections[0], connections[3]);
    // Other clients: one without an ID, one sharing a load balancer's connection, and one that starts authenticating.
    assert_eq!(tunnel.get("/ok/").await.body, "ok");
    assert_eq!(tunnel.request(from("anna", "10.0.0.9", "/ok/", None), None).await.body, "ok");
    assert_eq!(tunnel.request(from("carl", "10.0.0.1", "/ok/", Some("NTLM step1")), None).await.body, "ok");
    let others = used();
    for other in &others {
        assert!(!connections.contains(other), "{connections:?} {others:?}");
    }
    assert_eq!(tunnel.request(from("anna", "10.0.0.1", "/ok/", None), None).await.body, "ok");
    assert_eq!(used(), [connections[0]], "still pinned");
}

/// Caddy and Envoy reuse an authenticated connection for the next client, even one with the same address.
#[tokio::test]
async fn authentication_through_a_load_balancer_lasts_one_request() {
    let (service, tunnel) = start().await;
    let from = |path: &str, step: Option<&str>| {
        let request =
            Request::get(format!("http://client.example{path}")).header("x-piko-client", "balancer");
        let request = request.header("x-forwarded-for", "192.0.2.1, 10.0.0.1");
        step.iter().fold(request, |r, step| r.header("authorization", *step)).body(()).unwrap()
    };
    for _ in 0..2 {
        assert_eq!(tunnel.request(from("/ntlm2/", Some("NTLM step1")), None).await.status, 401);
        assert_eq!(tunnel.request(from("/ok/", Some("NTLM step3")), None).await.body, "ok");
        assert_eq!(tunnel.request(from("/ok/", None), None).await.body, "ok");
    }
    let used: Vec<_> = service.requests().into_iter().map(|(connection, ..)| connection).collect();
    assert_eq!(used[0], used[1], "both steps use one connection");
    assert_eq!(used[3], used[4], "so do the steps of the next handshake");
    assert!(
        used[2] != used[1] && used[3] != used[1] && used[5] != used[4],
        "the connection is not reused: {used:?}"
    );
}

/// A closed pinned connection is replaced by a new, unauthenticated one.
#[tokio::test]
async fn closed_pinned_connection_is_replaced() {
    let (service, tunnel) = start().await;
    let login = |path: &str| {
        let request = Request::get(format!("http://client.example{path}")).header("x-piko-client", "anna");
        request.header("authorization", "Negotiate YII=").body(()).unwrap()
    };
    for _ in 0..3 {
        assert_eq!(tunnel.request(login("/second/"), None).await.code(), (200, ""));
    }
    assert_eq!(service.requests().len(), 5, "the second and third requests are retried");
    for path in ["/close/", "/ok/", "/many/", "/ok/"] {
        assert_eq!(tunnel.request(login(path), None).await.body, "ok", "{path}");
    }
}

#[tokio::test]
async fn response_ends_at_its_declared_length() {
    let (service, tunnel) = start().await;
    // The service keeps the connection open, but the response still ends and the agent closes the connection.
    for n in 0..20 {
        let response = tunnel.get("/identity/").await;
        assert_eq!((response.body.as_str(), response.complete), ("ok", true));
        let mut seen = Vec::new();
        eventually("the connection is closed", || {
            seen.extend(service.read());
            let closed = seen.contains(&Read::Closed(n));
            async move { closed.then_some(()) }
        })
        .await;
    }
}

#[tokio::test]
async fn client_disconnect_cancels_its_request() {
    let (service, tunnel) = start().await;
    let (response, mut stream) = tunnel.send(post("/early/"), false).await;
    assert_eq!(head(response).await.status(), 200);
    stream.send_data("half".into(), false).unwrap();
    stream.send_reset(h2::Reason::CANCEL);
    let mut seen = Vec::new();
    eventually("the service sees its connection end", || {
        seen.extend(service.read());
        let ended = seen.iter().any(|read| matches!(read, Read::Malformed(_) | Read::Closed(0)));
        async move { ended.then_some(()) }
    })
    .await;
    tokio::time::timeout(Duration::from_secs(20), tunnel.get("/ok/")).await.unwrap();
}

#[tokio::test]
async fn upload_continues_after_an_early_response() {
    let (service, tunnel) = start().await;
    let (response, mut stream) = tunnel.send(post("/early/"), false).await;
    // The full response arrives while the request is still being sent.
    let mut response = head(response).await;
    let data = response.body_mut().data().await.unwrap().unwrap();
    assert_eq!(data, "ok");
    stream.send_data("hello".into(), true).unwrap();
    eventually("the service has read the request", || {
        let read = service.requests();
        async move { read.iter().any(|(_, _, body)| body == "hello").then_some(()) }
    })
    .await;
    assert_eq!(tunnel.get("/ok/").await.body, "ok");
    assert_eq!(service.requests()[0].0, 0, "the connection is reused");
}

#[tokio::test]
async fn listener_protocol_is_enforced() {
    let service = Recorder::start().await;
    let mut config = crate::config::AgentConfig::default();
    for (endpoint, protocol) in
        [("e", crate::config::Protocol::Http), ("bytes", crate::config::Protocol::Tcp)]
    {
        let addr = service.addr.to_string();
        config.listeners.push(crate::config::ListenerConfig::new(endpoint, addr, protocol));
    }
    let tunnel = Tunnel::with(config).await;
    let connect = Request::connect("e").body(()).unwrap();
    let (response, _stream) = tunnel.send(connect, false).await;
    let refused = head(response).await;
    assert_eq!(
        (refused.status().as_u16(), &refused.headers()["x-piko-error"]),
        (400, &"endpoint_not_tcp".parse().unwrap())
    );
    let http = Request::get("http://x/ok/").header("x-piko-listener", "bytes").body(()).unwrap();
    assert_eq!(tunnel.request(http, None).await.code(), (400, "endpoint_not_http"));
    assert!(service.requests().is_empty(), "nothing reached the service");
}
