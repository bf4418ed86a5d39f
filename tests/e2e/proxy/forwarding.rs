//! Request and response forwarding: trailers, early responses, unread uploads and keep-alive.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use h2::client::SendRequest;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use piko_test_support::client::{get, raw};
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

const ENDPOINT: &str = "x-piko-endpoint: my-endpoint\r\n";

async fn setup(args: &[&str]) -> (Node, Service, Program) {
    let node = Node::start(piko(), &[], args);
    let service = Service::start("one").await;
    node.ready().await;
    let agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    (node, service, agent)
}

async fn http2(addr: SocketAddr) -> (SendRequest<Bytes>, AbortOnDropHandle<()>) {
    let stream = TcpStream::connect(addr).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    let driver = tokio::spawn(async move { drop(connection.await) });
    (client.ready().await.unwrap(), AbortOnDropHandle::new(driver))
}

/// Starts an h2c service that records request trailers.
async fn recorder() -> (SocketAddr, Arc<Mutex<Vec<HeaderMap>>>, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let seen = Arc::<Mutex<Vec<HeaderMap>>>::default();
    let record = seen.clone();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let record = record.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let record = record.clone();
                async move {
                    let body = request.into_body().collect().await?;
                    record.lock().extend(body.trailers().cloned());
                    Ok::<_, hyper::Error>(Response::new("seen".to_owned()))
                }
            });
            let http2 = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            connections.spawn(http2.serve_connection(TokioIo::new(stream), service));
        }
    });
    (addr, seen, AbortOnDropHandle::new(task))
}

/// Starts an h2c service that sends a 103 before each response.
async fn early_hints_service() -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut connection = h2::server::handshake(stream).await.unwrap();
                while let Some(Ok((_, mut respond))) = connection.accept().await {
                    let hint = Response::builder().status(103).header("link", "</a.css>").body(()).unwrap();
                    respond.send_informational(hint).unwrap();
                    respond.send_response(Response::new(()), true).unwrap();
                }
            });
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

/// Through one node and two, to HTTP/1.1 and HTTP/2 clients.
#[tokio::test]
async fn early_hints_of_an_http2_service_reach_clients_of_both_versions() {
    let nodes = cluster(piko(), 2, &[]).await;
    let (addr, _task) = early_hints_service().await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/h2c://{addr}"), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        let get =
            "GET / HTTP/1.1\r\nHost: a.example\r\nx-piko-endpoint: my-endpoint\r\nConnection: close\r\n\r\n";
        let response = raw(node.proxy, get.as_bytes()).await.unwrap().to_ascii_lowercase();
        assert!(
            response.starts_with("http/1.1 103 early hints\r\nlink: </a.css>\r\n\r\nhttp/1.1 200"),
            "{response}"
        );
        let (mut client, _driver) = http2(node.proxy).await;
        let get =
            Request::get("http://a.example/").header("x-piko-endpoint", "my-endpoint").body(()).unwrap();
        let (mut response, _) = client.send_request(get, true).unwrap();
        let hint = within("a hint", poll_fn(|cx| response.poll_informational(cx))).await.unwrap().unwrap();
        assert_eq!((hint.status().as_u16(), hint.headers()["link"].as_bytes()), (103, &b"</a.css>"[..]));
        assert_eq!(within("the response", response).await.unwrap().status(), 200);
    }
}

/// Sends a POST with trailers, as gRPC clients and checksummed uploads do.
async fn post_with_trailers(client: &mut SendRequest<Bytes>, endpoint: &str, body: &'static [u8]) -> u16 {
    let request = Request::post(format!("http://{endpoint}.example.com/")).body(()).unwrap();
    let (response, mut send) = client.send_request(request, false).unwrap();
    if !body.is_empty() {
        send.send_data(Bytes::from_static(body), false).unwrap();
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("x-checksum", "1".parse().unwrap());
    trailers.insert("x-piko-endpoint", "other".parse().unwrap());
    trailers.insert("content-length", "9".parse().unwrap());
    send.send_trailers(trailers).unwrap();
    within("a response", response).await.unwrap().status().as_u16()
}

/// Request trailers must not send a worker into a busy loop, which would hang a node that still reports ready.
#[tokio::test]
async fn http2_request_trailers_do_not_spin_a_worker() {
    let (node, _service, _agent) = setup(&[]).await;
    let (mut client, _driver) = http2(node.proxy).await;
    for body in [&b"x"[..], b"", b"more"] {
        for endpoint in ["my-endpoint", "nobody"] {
            let status = post_with_trailers(&mut client, endpoint, body).await;
            assert_eq!(status, if endpoint == "nobody" { 502 } else { 200 });
        }
    }
    for _ in 0..8 {
        assert_eq!(get(node.proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap().status, 200);
    }
}

#[tokio::test]
async fn request_trailers_reach_an_http2_service_without_reserved_headers() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let (addr, seen, _service) = recorder().await;
    let _agent = agent(piko(), node.upstream, &format!("rpc/h2c://{addr}"), &[]);
    let routable = async || {
        let (mut client, _driver) = http2(node.proxy).await;
        (post_with_trailers(&mut client, "rpc", b"x").await == 200).then_some(())
    };
    eventually("the endpoint is routable", routable).await;
    let seen = seen.lock().pop().expect("the trailers arrived");
    assert_eq!(seen["x-checksum"], "1");
    assert_eq!(seen.len(), 1, "{seen:?}");
}

/// With a body on a HEAD response, HTTP/2 clients see PROTOCOL_ERROR instead of the status.
#[tokio::test]
async fn local_response_to_head_has_no_body() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let (mut client, _driver) = http2(node.proxy).await;
    let request = Request::head("http://nobody.example.com/").body(()).unwrap();
    let (response, _) = client.send_request(request, true).unwrap();
    let response = within("a response", response).await.unwrap();
    assert_eq!(response.status(), 502);
    assert!(within("the end", response.into_body().data()).await.is_none());
    let head = "HEAD / HTTP/1.1\r\nhost: nobody.x.y\r\n\r\n";
    let close = "GET / HTTP/1.1\r\nhost: nobody.x.y\r\nconnection: close\r\n\r\n";
    let responses = raw(node.proxy, format!("{head}{close}").as_bytes()).await.unwrap();
    assert_eq!(responses.matches("HTTP/1.1 502").count(), 2, "{responses}");
    assert_eq!(responses.matches("\"code\"").count(), 1, "{responses}");
}

/// Reads one response from a keep-alive connection.
async fn read_response(stream: &mut TcpStream) -> (u16, String) {
    let mut read = Vec::new();
    let reading = async {
        loop {
            let text = String::from_utf8_lossy(&read);
            if let Some((head, body)) = text.split_once("\r\n\r\n") {
                let lower = head.to_ascii_lowercase();
                let length = lower
                    .split("content-length: ")
                    .nth(1)
                    .map_or(0, |rest| rest.split("\r\n").next().and_then(|n| n.parse().ok()).unwrap_or(0));
                let chunked = lower.contains("transfer-encoding: chunked");
                let interim = head.starts_with("HTTP/1.1 100");
                let whole = if chunked { body.ends_with("0\r\n\r\n") } else { body.len() >= length };
                if whole && !interim {
                    return (head[9..12].parse().unwrap(), text.into_owned());
                }
                if interim {
                    let rest = body.as_bytes().to_vec();
                    read = rest;
                    continue;
                }
            }
            let mut chunk = [0; 65_536];
            match stream.read(&mut chunk).await.unwrap() {
                0 => panic!("closed: {}", String::from_utf8_lossy(&read)),
                n => read.extend_from_slice(&chunk[..n]),
            }
        }
    };
    within("a response", reading).await
}

/// If the node announced `keep-alive` and then closed, the next request would be lost.
#[tokio::test]
async fn early_response_leaves_the_connection_reusable() {
    let (node, _service, _agent) = setup(&[]).await;
    let mut stream = TcpStream::connect(node.proxy).await.unwrap();
    for (length, chunked) in [(10_000, false), (1_000_000, false), (1_000_000, true)] {
        let data = "x".repeat(length);
        let (framing, body) = match chunked {
            true => ("transfer-encoding: chunked".to_owned(), format!("{length:x}\r\n{data}\r\n0\r\n\r\n")),
            false => (format!("content-length: {length}"), data),
        };
        let head = format!("POST / HTTP/1.1\r\nhost: nobody.x.y\r\n{framing}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let (status, text) = read_response(&mut stream).await;
        assert_eq!(status, 502, "{text}");
        assert!(text.to_ascii_lowercase().contains("connection: keep-alive"), "{text}");
        stream.write_all(body.as_bytes()).await.unwrap();
        let next = format!("GET /bytes/3 HTTP/1.1\r\nhost: x\r\n{ENDPOINT}\r\n");
        stream.write_all(next.as_bytes()).await.unwrap();
        assert_eq!(read_response(&mut stream).await.0, 200);
    }
}

/// A reset would discard the response before a client that is still sending could read it.
#[tokio::test]
async fn rejected_upload_still_receives_its_response() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut read, mut write) = stream.into_split();
    let sending = tokio::spawn(async move {
        let head = "POST / HTTP/1.1\r\nhost: nobody.x.y\r\ncontent-length: 100000000\r\n\r\n";
        write.write_all(head.as_bytes()).await?;
        for _ in 0..120 {
            write.write_all(&[b'x'; 100_000]).await?;
        }
        Ok::<_, std::io::Error>(write)
    });
    let mut text = String::new();
    within("the response", read.read_to_string(&mut text)).await.unwrap();
    assert!(text.starts_with("HTTP/1.1 502") && text.contains("endpoint_unknown"), "{text}");
    assert!(text.to_ascii_lowercase().contains("connection: close"), "{text}");
    // The node drained the upload instead of resetting the connection.
    within("the upload", sending).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_client_that_waits_for_100_keeps_its_connection() {
    let (node, _service, _agent) = setup(&[]).await;
    let mut stream = TcpStream::connect(node.proxy).await.unwrap();
    for _ in 0..2 {
        let head = format!(
            "POST / HTTP/1.1\r\nhost: x\r\n{ENDPOINT}expect: 100-continue\r\ncontent-length: 4\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut interim = [0; 25];
        within("the 100", stream.read_exact(&mut interim)).await.unwrap();
        assert_eq!(&interim[..21], b"HTTP/1.1 100 Continue", "{:?}", String::from_utf8_lossy(&interim));
        stream.write_all(b"body").await.unwrap();
        let (status, text) = read_response(&mut stream).await;
        assert_eq!(status, 200, "{text}");
        assert!(text.to_ascii_lowercase().contains("connection: keep-alive"), "{text}");
    }
    // A client rejected before its 100 may or may not send the body, so the connection cannot be reused.
    let head = "POST / HTTP/1.1\r\nhost: nobody.x.y\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n";
    let refused = raw(node.proxy, head.as_bytes()).await.unwrap();
    assert!(refused.starts_with("HTTP/1.1 502"), "{refused}");
    assert!(refused.to_ascii_lowercase().contains("connection: close"), "{refused}");
}

/// Prevents request smuggling, where the service reads the next client's request as the announced body.
#[tokio::test]
async fn a_body_on_an_upgrade_is_refused_and_the_connection_closed() {
    let (node, service, _agent) = setup(&[]).await;
    let before = service.served();
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-key: a\r\n";
    for framing in ["content-length: 5\r\n\r\nabcde", "transfer-encoding: chunked\r\n\r\n0\r\n\r\n"] {
        let request = format!("GET /ws HTTP/1.1\r\nhost: x\r\n{ENDPOINT}{upgrade}{framing}");
        let next = format!("GET /smuggled HTTP/1.1\r\nhost: x\r\n{ENDPOINT}\r\n");
        let responses = raw(node.proxy, format!("{request}{next}").as_bytes()).await.unwrap();
        assert!(
            responses.starts_with("HTTP/1.1 400") && responses.contains("upgrade_with_body"),
            "{responses}"
        );
        assert_eq!(responses.matches("HTTP/1.1").count(), 1, "{responses}");
    }
    assert_eq!(service.served(), before, "nothing reached the service");
}

/// CGI, WSGI and PHP map `X_Forwarded_For` and `X-Forwarded-For` to the same name.
#[tokio::test]
async fn header_names_with_an_underscore_follow_the_policy() {
    for (policy, expected) in [("drop", Some(false)), ("pass", Some(true)), ("reject", None)] {
        let (node, _service, _agent) = setup(&["--proxy.http.underscore-headers", policy]).await;
        let headers =
            [("x-piko-endpoint", "my-endpoint"), ("X_Forwarded_For", "1.2.3.4"), ("x-amz-meta-user_id", "y")];
        let response = get(node.proxy, "/", &headers).await.unwrap();
        match expected {
            Some(passed) => {
                assert_eq!(response.status, 200, "{policy}");
                assert_eq!(
                    response.text().contains("x_forwarded_for"),
                    passed,
                    "{policy}: {}",
                    response.text()
                );
                assert!(response.text().contains("x-amz-meta-user_id"));
                let is_traced = || passed || node.program.log().contains(r#""header":"x_forwarded_for""#);
                eventually("a drop is logged", || async { is_traced().then_some(()) }).await;
            }
            None => {
                assert_eq!((response.status, response.header("x-piko-error")), (400, "underscore_header"))
            }
        }
    }
}

/// docker and kubectl send `Content-Length: 0` with upgrades. That must not reset the tunnel stream.
#[tokio::test]
async fn upgrade_with_an_empty_body_is_accepted() {
    let (node, _service, _agent) = setup(&[]).await;
    let mut request = format!("ws://{}/ws", node.proxy).into_client_request().unwrap();
    request.headers_mut().insert("x-piko-endpoint", "my-endpoint".parse().unwrap());
    request.headers_mut().insert("content-length", "0".parse().unwrap());
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut socket, response) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    assert_eq!(response.status(), 101);
    socket.send(Message::text("hello")).await.unwrap();
    let echoed = within("the echo", socket.next()).await.unwrap().unwrap();
    assert_eq!(echoed, Message::text("hello"));
}
