//! Upgrade requests with a body, as in `docker exec`: the body holds the options, and the command's streams follow the
//! 101.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_test_support::client::{get, raw};
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::within;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

/// Recorded requests: connection number, request line and body length.
type Requests = Arc<Mutex<Vec<(usize, String, usize)>>>;

/// Starts a service that, like dockerd, reads the whole body before it responds. Under `/exec/known` it switches
/// protocols, sends a prompt unless the path has `/quiet`, and echoes the input after EOF. Other paths get a keep-alive
/// 404.
async fn dockerd() -> (SocketAddr, Requests, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let requests = Requests::default();
    let record = requests.clone();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        for number in 0..=usize::MAX {
            let (stream, _) = listener.accept().await.unwrap();
            let record = record.clone();
            connections.spawn(async move { drop(connection(stream, number, &record).await) });
        }
    });
    (addr, requests, AbortOnDropHandle::new(task))
}

async fn connection(stream: TcpStream, number: usize, record: &Requests) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let header = |name: &str| {
            let header = |line: &str| {
                let (known, value) = line.split_once(": ")?;
                known.eq_ignore_ascii_case(name).then(|| value.to_owned())
            };
            head.lines().find_map(header)
        };
        let length = header("content-length").map_or(0, |length| length.parse().unwrap());
        let mut options = vec![0; length];
        stream.read_exact(&mut options).await?;
        let line = head.lines().next().unwrap_or_default().to_owned();
        record.lock().push((number, line.clone(), length));
        if !line.contains("/exec/known") {
            stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\nnone").await?;
            continue;
        }
        let protocol = header("upgrade").unwrap_or_default();
        let raw = "Content-Type: application/vnd.docker.raw-stream\r\nConnection: Upgrade\r\nUpgrade: ";
        let prompt = if line.contains("/quiet") { "" } else { "$ " };
        let response = format!("HTTP/1.1 101 UPGRADED\r\n{raw}{protocol}\r\n\r\n{prompt}");
        stream.write_all(response.as_bytes()).await?;
        let mut input = Vec::new();
        stream.read_to_end(&mut input).await?;
        stream.write_all(&input).await?;
        return Ok(());
    }
}

fn head(path: &str, protocol: &str, framing: &str) -> String {
    format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: docker\r\nContent-Type: application/json\r\n\
         Connection: Upgrade\r\nUpgrade: {protocol}\r\n{framing}\r\n\r\n"
    )
}

#[tokio::test]
async fn docker_exec_works_over_one_node_and_two() {
    let nodes = cluster(piko(), 2, &[]).await;
    let [near, far] = &nodes[..] else { unreachable!("there are two") };
    let (addr, requests, _task) = dockerd().await;
    let _agent = agent(piko(), near.upstream, &format!("docker/{addr}"), &[]);
    near.routes("docker", 404).await;
    far.routes("docker", 404).await;
    let options = r#"{"Detach":false,"Tty":false}"#;
    let large = "o".repeat(64 << 10);
    let half = options.len() / 2;
    let chunks = format!(
        "{half:x}\r\n{}\r\n{half:x}\r\n{}\r\n0\r\nx-sum: 1\r\n\r\n",
        &options[..half],
        &options[half..]
    );
    for (node, framing, body, length) in [
        (near, format!("Content-Length: {}", options.len()), options, options.len()),
        (far, format!("Content-Length: {}", options.len()), options, options.len()),
        (near, "Transfer-Encoding: chunked".into(), chunks.as_str(), options.len()),
        (far, "Transfer-Encoding: chunked".into(), chunks.as_str(), options.len()),
        (far, format!("Content-Length: {}", large.len()), large.as_str(), large.len()),
        (near, "Transfer-Encoding: chunked".into(), "0\r\n\r\n", 0),
    ] {
        let mut client = TcpStream::connect(node.proxy).await.unwrap();
        client.write_all(head("/exec/known/start", "tcp", &framing).as_bytes()).await.unwrap();
        // Send the body in two parts. Like docker, send the input only after the 101.
        let (one, two) = body.split_at(body.len() / 2);
        client.write_all(one.as_bytes()).await.unwrap();
        tokio::task::yield_now().await;
        client.write_all(two.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n$ ") {
            let read = within("the 101", client.read_buf(&mut response)).await.unwrap();
            assert!(read > 0, "{framing}: {}", String::from_utf8_lossy(&response));
        }
        let response = String::from_utf8_lossy(&response).to_lowercase();
        assert!(
            response.starts_with("http/1.1 101") && response.contains("upgrade: tcp"),
            "{framing}: {response}"
        );
        client.write_all(b"echo hello").await.unwrap();
        client.shutdown().await.unwrap();
        let mut output = String::new();
        within("the output", client.read_to_string(&mut output)).await.unwrap();
        assert_eq!(output, "echo hello", "{framing}");
        let read = requests.lock().last().cloned().unwrap();
        assert_eq!((read.1.as_str(), read.2), ("POST /exec/known/start HTTP/1.1", length), "{framing}");
    }
}

/// A service that declines an upgrade keeps the connection open. The body must not be parsed as another request.
#[tokio::test]
async fn body_of_a_declined_upgrade_cannot_smuggle_a_request() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let (addr, requests, _task) = dockerd().await;
    let listeners = tempfile::tempdir().unwrap();
    let file = listeners.path().join("agent.yaml");
    let some = format!("listeners: [{{endpoint_id: docker, addr: '{addr}', upgrades: [spdy]}}]\n");
    std::fs::write(&file, some).unwrap();
    let args = ["agent".into(), format!("--config.path={}", file.display())];
    let url = format!("--connect.url=http://{}", node.upstream);
    let _agent = piko_test_support::program::Program::start(piko(), &[&args[..], &[url]].concat());
    node.routes("docker", 404).await;
    let smuggled = "GET /smuggled HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: docker\r\n\r\n";
    // The listener permits only the first protocol. The second request is forwarded without its upgrade.
    for protocol in ["SPDY/3.1", "tcp"] {
        let framing = format!("Content-Length: {}", smuggled.len());
        let first = requests.lock().len();
        let request = head("/exec/missing/start", protocol, &framing) + smuggled;
        let (response, victim) = tokio::join!(raw(node.proxy, request.as_bytes()), async {
            get(node.proxy, "/victim", &[("x-piko-endpoint", "docker")]).await
        });
        let response = response.unwrap();
        assert!(response.starts_with("HTTP/1.1 404"), "{protocol}: {response}");
        assert_eq!(response.matches("HTTP/1.1").count(), 1, "{protocol}: {response}");
        assert_eq!(victim.unwrap().status, 404);
        for n in 0..5 {
            let path = format!("/next-{n}");
            assert_eq!(get(node.proxy, &path, &[("x-piko-endpoint", "docker")]).await.unwrap().status, 404);
        }
        let read: Vec<_> = requests.lock()[first..].to_vec();
        let upgrade = read.iter().find(|(_, line, _)| line.contains("missing")).unwrap().clone();
        assert_eq!(upgrade.2, smuggled.len(), "{protocol}: {read:?}");
        assert!(!read.iter().any(|(_, line, _)| line.contains("smuggled")), "{protocol}: {read:?}");
        assert_eq!(read.len(), 7, "{protocol}: {read:?}");
        if protocol == "SPDY/3.1" {
            let again = read.iter().filter(|(number, ..)| *number == upgrade.0).count();
            assert_eq!(again, 1, "a connection used for an upgrade attempt is not reused: {read:?}");
        }
    }
}

#[tokio::test]
async fn oversized_upgrade_body_is_rejected() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let (addr, requests, _task) = dockerd().await;
    let _agent = agent(piko(), node.upstream, &format!("docker/{addr}"), &[]);
    node.routes("docker", 404).await;
    let before = requests.lock().len();
    let max = 64 << 10;
    let more = 100;
    let chunk =
        format!("{:x}\r\n{}\r\n{more:x}\r\n", max, "o".repeat(max)) + &"o".repeat(more) + "\r\n0\r\n\r\n";
    for (framing, body) in [
        (format!("Content-Length: {}", max + more), "o".repeat(max + more)),
        ("Transfer-Encoding: chunked".into(), chunk),
    ] {
        let response = raw(node.proxy, (head("/exec/known/start", "tcp", &framing) + &body).as_bytes()).await;
        let response = response.unwrap();
        assert!(response.starts_with("HTTP/1.1 413"), "{framing}: {response}");
        assert!(response.contains("upgrade_body_too_large"), "{framing}: {response}");
    }
    assert_eq!(requests.lock().len(), before, "nothing reached the service");
}

/// A WebSocket close frame would corrupt the command's input or output, and a clean close would look like completion.
#[tokio::test]
async fn shutdown_injects_no_close_frame_into_an_unknown_protocol() {
    let node = Node::start(piko(), &[], &["--grace-period=1s"]);
    node.ready().await;
    let (addr, _requests, _task) = dockerd().await;
    let _agent = agent(piko(), node.upstream, &format!("docker/{addr}"), &[]);
    node.routes("docker", 404).await;
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    // No bytes have been sent, so the stream looks as if it were at a WebSocket frame boundary.
    client.write_all(head("/exec/known/quiet", "tcp", "Content-Length: 0").as_bytes()).await.unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"\r\n\r\n") {
        assert!(client.read_buf(&mut seen).await.unwrap() > 0, "closed before the 101");
    }
    node.program.signal("TERM");
    let mut rest = Vec::new();
    let ended = within("the node closes the connection", client.read_to_end(&mut rest)).await.unwrap_err();
    assert_eq!((rest, ended.kind()), (Vec::new(), std::io::ErrorKind::ConnectionReset));
}

/// The request holds one of the endpoint's permits, which a silent client must not keep.
#[tokio::test]
async fn missing_upgrade_body_times_out_and_releases_its_permit() {
    let node = Node::start(piko(), &[], &["--proxy.limits.per-endpoint=1"]);
    node.ready().await;
    let (addr, _requests, _task) = dockerd().await;
    let _agent = agent(piko(), node.upstream, &format!("docker/{addr}"), &[]);
    node.routes("docker", 404).await;
    let mut silent = TcpStream::connect(node.proxy).await.unwrap();
    silent.write_all(head("/exec/known/start", "tcp", "Content-Length: 10").as_bytes()).await.unwrap();
    node.routes("docker", 503).await;
    node.routes("docker", 404).await;
    let mut reply = String::new();
    within("the error response", silent.read_to_string(&mut reply)).await.unwrap();
    assert!(reply.contains("request_timeout"), "{reply}");
}
