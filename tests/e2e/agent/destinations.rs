//! Listeners whose clients name the address: `forward tcp --to`, `forward proxy` and `PORT--NAME`.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use piko_agent::Dialer;
use piko_agent::config::ConnectConfig;
use piko_test_support::client::{get, raw};
use piko_test_support::program::{Node, Program, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, installed, require, within};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixStream};

use crate::piko;
use crate::tokens::{KEY, token_for};
use crate::tunnels::tcp::forward;

/// Writes a configuration file, and returns the flag that names it.
pub(crate) fn config(dir: &TempDir, name: &str, config: &Value) -> String {
    let path = dir.path().join(name);
    std::fs::write(&path, config.to_string()).unwrap();
    format!("--config.path={}", path.display())
}

pub(super) async fn guarded_nodes(count: usize) -> Vec<Node> {
    cluster(piko(), count, &[&format!("--proxy.auth.hmac-secret-key={KEY}")]).await
}

/// Starts an agent with one tunnel, and waits until the node has its listeners.
pub(super) async fn agent(node: &Node, dir: &TempDir, listeners: Value) -> Program {
    let connect = json!({"url": format!("http://{}", node.upstream), "tunnels": 1});
    let file = config(dir, "agent.yaml", &json!({"connect": connect, "listeners": listeners}));
    let agent = Program::start(piko(), &["agent".into(), file]);
    node.upstreams(listeners.as_array().unwrap().len()).await;
    agent
}

pub(super) fn site(destinations: &[String]) -> Value {
    json!({"endpoint_id": "site", "protocol": "tcp", "destinations": destinations})
}

/// Dials once the node knows the endpoint, and returns `ok` or the error code.
pub(crate) async fn dial(node: &Node, token: &str, endpoint: &str, to: &str) -> String {
    let url = format!("http://{}", node.proxy);
    let dialer =
        Dialer::new(&ConnectConfig { url, token: token.to_owned().into(), ..Default::default() }).unwrap();
    eventually("the node knows the endpoint", || async {
        let dialed = dialer.dial_to(&endpoint.parse().unwrap(), to).await;
        Some(dialed.map_or_else(|e| e.code().to_owned(), |_| "ok".into()))
            .filter(|code| code != "endpoint_unknown")
    })
    .await
}

pub(super) async fn proxy(node: &Node, more: &[&str]) -> (SocketAddr, Program) {
    let addr = free_addr();
    let listen = addr.to_string();
    let url = format!("--connect.url=http://{}", node.proxy);
    let args = [&["forward", "proxy", &listen], more, &[&url]].concat();
    let program = Program::start(piko(), &args.into_iter().map(str::to_owned).collect::<Vec<_>>());
    eventually("the proxy listens", || async { TcpStream::connect(addr).await.ok() }).await;
    (addr, program)
}

/// Runs curl, and returns the body and the status, or else its error message.
pub(super) async fn curl(args: &str) -> String {
    let mut curl = tokio::process::Command::new(installed("curl"));
    let output = curl
        .args(["-sS", "--noproxy", "", "-w", " %{http_code}"])
        .args(args.split(' '))
        .output()
        .await
        .unwrap();
    String::from_utf8(if output.status.success() { output.stdout } else { output.stderr }).unwrap()
}

#[tokio::test]
async fn only_listed_destinations_are_reached_through_one_node_and_two() {
    let nodes = guarded_nodes(2).await;
    let dir = TempDir::new().unwrap();
    let listed = Service::start("listed").await;
    let other = Service::start("other").await;
    let closed = free_addr();
    let port = listed.addr.port();
    let other_port = other.addr.port();
    let list = [
        format!("localhost:{port}"),
        closed.to_string(),
        format!("*:{other_port}"),
        format!("0.0.0.0/0:{other_port}"),
    ];
    let fixed = json!({"endpoint_id": "fixed", "protocol": "tcp", "addr": other.addr.to_string()});
    let agent = agent(&nodes[0], &dir, json!([site(&list), fixed])).await;
    let token = token_for(&["site"]);
    for node in &nodes {
        for (to, expected) in [
            (format!("LocalHost.:{port}"), "ok"),
            (format!("127.0.0.1:{port}"), "destination_not_allowed"),
            (format!("localhost:{other_port}"), "destination_not_allowed"),
            (format!("[::ffff:127.0.0.1]:{other_port}"), "destination_not_allowed"),
            (format!("0.0.0.0:{other_port}"), "destination_not_allowed"),
            (format!("2130706433:{other_port}"), "invalid_config"),
        ] {
            assert_eq!(dial(node, &token, "site", &to).await, expected, "{to}");
        }
        for _ in 0..20 {
            assert_eq!(dial(node, &token, "site", &closed.to_string()).await, "service_refused");
        }
        assert_eq!(dial(node, "", "site", &format!("localhost:{port}")).await, "missing_authorization");
        assert_eq!(dial(node, &token, "fixed", &format!("localhost:{port}")).await, "endpoint_not_permitted");
        // Its fixed address must not be dialed instead.
        assert_eq!(
            dial(node, &token_for(&["fixed"]), "fixed", &format!("localhost:{port}")).await,
            "destination_not_allowed"
        );

        let flags = [format!("--to=localhost:{port}"), format!("--connect.token={token}")];
        let (local, _forward) = forward(node.proxy, "site", &[&flags[0], &flags[1]]).await;
        assert!(get(local, "/", &[]).await.unwrap().text().contains("listed"));

        let upgrade = format!(
            "Host: a\r\nConnection: upgrade, close\r\nUpgrade: piko-tcp\r\nAuthorization: Bearer {token}\r\n"
        );
        for target in [
            format!("site HTTP/1.1\r\nx-piko-destination: localhost:{port}"),
            format!("site/0177.0.0.1:{other_port} HTTP/1.1"),
        ] {
            let mut stream = TcpStream::connect(node.proxy).await.unwrap();
            stream
                .write_all(format!("GET /_piko/v1/tcp/{target}\r\n{upgrade}\r\n").as_bytes())
                .await
                .unwrap();
            let mut status = [0; 12];
            within("a response", stream.read_exact(&mut status)).await.unwrap();
            assert_eq!(&status, b"HTTP/1.1 400", "{target}");
        }
    }
    assert_eq!(other.served(), 0);
    assert_eq!(nodes[0].status("/status/upstream/health").await, json!([]), "the listener is not ejected");
    let logged = format!("\"destination\":\"localhost:{other_port}\"");
    eventually("both sides log it", || async {
        (agent.log().contains(&logged) && nodes[1].program.log().contains(&logged)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_never_becomes_an_open_proxy() {
    let dir = TempDir::new().unwrap();
    let service = Service::start("db").await;
    let to = service.addr.to_string();
    let access = json!({"any_of": [{"ips": ["127.0.0.1"]}], "allow_destinations": [to]});
    let file = config(&dir, "server.yaml", &json!({"proxy": {"endpoints": {"site": {"access": access}}}}));
    let node = cluster(piko(), 1, &[&file]).await.remove(0);
    let url = format!("--connect.url=http://{}", node.upstream);
    for (protocol, hint) in [("tcp", "proxy.auth"), ("http", "proxy.port_hosts")] {
        let listeners = json!([{"endpoint_id": "open", "protocol": protocol, "destinations": [to]}]);
        let mut refused = Program::start(
            piko(),
            &["agent".into(), config(&dir, "open.yaml", &json!({"listeners": listeners})), url.clone()],
        );
        assert!(!refused.ended("the agent exits").await.success());
        assert!(refused.log().contains(hint), "{}", refused.log());
    }

    let _agent = agent(&node, &dir, json!([site(&["127.0.0.0/8:*".into()])])).await;
    assert_eq!(dial(&node, "", "site", &to).await, "ok");
    let unlisted = format!("127.0.0.2:{}", service.addr.port());
    assert_eq!(dial(&node, "", "site", &unlisted).await, "destination_not_allowed");
    let explained = run(
        piko(),
        &[
            "explain",
            "site",
            "--to",
            &unlisted,
            "--client-ip=127.0.0.1",
            &format!("--server.url=http://{}", node.admin),
        ],
    );
    let explained = String::from_utf8(explained.stdout).unwrap();
    assert!(
        explained.contains("denied by site.access.allow_destinations") && explained.contains(&unlisted),
        "{explained}"
    );

    // The listener stays registered.
    config(&dir, "server.yaml", &json!({"proxy": {"timeout": "30s"}}));
    node.program.signal("HUP");
    eventually("the node refuses clients", || async {
        (dial(&node, "", "site", &to).await == "unauthenticated").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_proxy_speaks_socks_and_http() {
    require!("curl");
    let node = guarded_nodes(1).await.remove(0);
    let dir = TempDir::new().unwrap();
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let closed = free_addr();
    let first = format!("localhost:{}", one.addr.port());
    let second = two.addr.to_string();
    let _agent =
        agent(&node, &dir, json!([site(&[first.clone(), second.clone(), closed.to_string()])])).await;
    let token = token_for(&["site"]);
    let (fixed, _fixed) = proxy(&node, &["site", &format!("--connect.token={token}")]).await;
    let (any, any_program) = proxy(&node, &[]).await;
    for via in [fixed.to_string(), format!("site:{token}@{any}")] {
        for scheme in ["-x socks5h", "-p -x http", "-x http"] {
            // One connection to the proxy, where the protocol allows it.
            let both =
                curl(&format!("{scheme}://{via} http://{first}/a?b=%2F http://{second}/ -d body")).await;
            assert!(
                ["\"one\"", "/a?b=%2F", "\"two\"", "body"].iter().all(|part| both.contains(part)),
                "{scheme}: {both}"
            );
            assert!(!both.to_lowercase().contains("proxy-"), "{both}");
        }
        for (args, expected) in [
            (format!("-x socks5h://{via} http://localhost:1"), "(2)"),
            (format!("-x socks5h://{via} http://{closed}"), "(5)"),
            (format!("-p -x http://{via} http://localhost:1"), "403"),
            (format!("-p -x http://{via} http://{closed}"), "502"),
            (format!("-x http://{via} http://{first} http://localhost:1"), "destination_not_allowed"),
        ] {
            let output = curl(&args).await;
            assert!(output.contains(expected), "{args}: {output}");
        }
    }
    for login in ["", "site:wrong@", "site:@"] {
        assert!(curl(&format!("-x http://{login}{any} http://{first}")).await.ends_with("407"), "{login}");
        assert!(
            curl(&format!("-x socks5h://{login}{any} http://{first}")).await.starts_with("curl: (97)"),
            "{login}"
        );
    }
    curl(&format!("-x socks5h://{token}:site@{any} http://{first}")).await;
    assert!(!any_program.log().contains(&token));
    // PySocks writes the length as a character.
    for length in [200, 255, 700] {
        let mut client = TcpStream::connect(any).await.unwrap();
        let password = format!("{}{}", char::from_u32(length).unwrap(), "a".repeat(length as usize));
        client.write_all(&[b"\x05\x01\x02\x01\x04site", password.as_bytes()].concat()).await.unwrap();
        assert_eq!(within("the replies", client.read_u32()).await.unwrap().to_be_bytes(), [5, 2, 1, 0]);
    }
    // A web page cannot use the proxy.
    assert_eq!(get(fixed, "/", &[("host", &first)]).await.unwrap().status, 400);

    // A client may retry on the connection that got the challenge, and send data with its request.
    let login = STANDARD.encode(format!("site:{token}"));
    let connect = format!("CONNECT {first} HTTP/1.1\r\nHost: 127.0.0.1\r\n");
    let request =
        format!("{connect}\r\n{connect}Proxy-Authorization: Basic {login}\r\n\r\nGET / HTTP/1.0\r\n\r\n");
    let responses = raw(any, request.as_bytes()).await.unwrap();
    assert!(responses.starts_with("HTTP/1.1 407") && responses.contains("\"one\""), "{responses}");
}

#[tokio::test]
async fn the_proxy_on_a_unix_socket_passes_a_half_close() {
    use std::os::unix::fs::PermissionsExt as _;
    let node = guarded_nodes(1).await.remove(0);
    let dir = TempDir::new().unwrap();
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = service.local_addr().unwrap();
    let _agent = agent(&node, &dir, json!([site(&[to.to_string()])])).await;
    let path = dir.path().join("proxy.sock");
    // As after a crash.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let connect = json!({"url": format!("http://{}", node.proxy), "token": token_for(&["site"])});
    let proxies = json!([{"addr": format!("unix:{}", path.display()), "endpoint_id": "site"}]);
    let file = config(&dir, "forward.yaml", &json!({"connect": connect, "proxies": proxies}));
    let mut program = Program::start(piko(), &["forward".into(), "start".into(), file]);
    let socks = [&[5, 1, 0, 5, 1, 0, 1, 127, 0, 0, 1][..], &to.port().to_be_bytes()].concat();
    for handshake in [socks, format!("CONNECT {to} HTTP/1.0\r\n\r\n").into_bytes()] {
        let mut client =
            eventually("the socket is open", || async { UnixStream::connect(&path).await.ok() }).await;
        client.write_all(&[&handshake[..], b"question"].concat()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut far = within("a connection", service.accept()).await.unwrap().0;
        let mut received = Vec::new();
        within("the end of the request", far.read_to_end(&mut received)).await.unwrap();
        assert_eq!(received, b"question");
        far.write_all(b"response").await.unwrap();
        far.shutdown().await.unwrap();
        within("the end of the response", client.read_to_end(&mut received)).await.unwrap();
        assert!(received.ends_with(b"response"), "{}", received.escape_ascii());
    }
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    program.signal("TERM");
    assert!(program.ended("the proxy exits").await.success() && !path.exists());
}

#[tokio::test]
async fn a_dead_destination_holds_few_permits() {
    let node = guarded_nodes(1).await.remove(0);
    let dir = TempDir::new().unwrap();
    // Once the backlog is full, the kernel drops every SYN.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let full = socket.listen(0).unwrap();
    let dead = full.local_addr().unwrap().to_string();
    let alive = Service::start("alive").await;
    let _queued = TcpStream::connect(&dead).await.unwrap();
    let _agent = agent(&node, &dir, json!([site(&["127.0.0.1:*".into()])])).await;
    let token = token_for(&["site"]);
    let mut attempts: futures_util::stream::FuturesUnordered<_> =
        (0..40).map(|_| dial(&node, &token, "site", &dead)).collect();
    for _ in 32..40 {
        assert_eq!(futures_util::StreamExt::next(&mut attempts).await.unwrap(), "destination_overloaded");
    }
    assert_eq!(dial(&node, &token, "site", &alive.addr.to_string()).await, "ok");
}

#[tokio::test]
async fn a_port_host_is_authorized_as_its_endpoint() {
    let flags = [
        &format!("--proxy.auth.hmac-secret-key={KEY}"),
        "--proxy.port-hosts",
        "--proxy.domains=example.test",
    ];
    let nodes = cluster(piko(), 2, &flags).await;
    let dir = TempDir::new().unwrap();
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let other = Service::start("other").await;
    let [first, second, unlisted] = [&one, &two, &other].map(|service| service.addr.port());
    let listeners = json!([
        {"endpoint_id": "Box", "host_header": "service", "destinations": [format!("localhost:{first}"), format!("localhost:{second}")]},
        {"endpoint_id": format!("{first}--Box"), "addr": other.addr.to_string()},
        {"endpoint_id": "fixed", "addr": other.addr.to_string()},
    ]);
    let _agent = agent(&nodes[0], &dir, listeners).await;
    for node in &nodes {
        let request = async |name: &str, endpoint: &str| {
            let host = format!("{name}.example.test");
            let bearer = format!("Bearer {}", token_for(&[endpoint]));
            let headers =
                [("host", &*host), ("authorization", &bearer), ("x-piko-destination", &first.to_string())];
            get(node.proxy, "/", &headers).await.unwrap()
        };
        for (port, name) in [(first, "one"), (second, "two")] {
            let echo: Value = eventually("the node routes the host", || async {
                let response = request(&format!("{port}--box"), "Box").await;
                if response.status == 200 { serde_json::from_slice(&response.body).ok() } else { None }
            })
            .await;
            assert_eq!(
                (&echo["name"], &echo["headers"]["host"][0]),
                (&json!(name), &json!(format!("localhost:{port}")))
            );
            assert!(!echo.to_string().contains("x-piko"), "{echo}");
        }
        for (name, endpoint, code) in [
            (format!("{unlisted}--box"), "Box", "destination_not_allowed"),
            (format!("{first}--fixed"), "fixed", "destination_not_allowed"),
            (format!("{first}--box"), &format!("{first}--Box"), "endpoint_not_permitted"),
            ("65536--box".into(), "Box", "invalid_destination"),
            ("box".into(), "Box", "invalid_destination"),
        ] {
            assert_eq!(request(&name, endpoint).await.header("x-piko-error"), code, "{name}");
        }
    }
    assert_eq!(other.served(), 0);
}

#[tokio::test]
async fn an_empty_list_permits_nothing() {
    let node = guarded_nodes(1).await.remove(0);
    let dir = TempDir::new().unwrap();
    let service = Service::start("db").await;
    let to = service.addr.to_string();
    let token = token_for(&["site"]);
    let denied = "destination_not_allowed";
    let fixed = json!({"endpoint_id": "fixed", "addr": to, "destinations": []});
    let agent = agent(&node, &dir, json!([site(&[]), fixed])).await;
    let mut file: Value =
        serde_json::from_slice(&std::fs::read(dir.path().join("agent.yaml")).unwrap()).unwrap();
    // Deleting the last line of a YAML list leaves null.
    for (list, expected) in
        [(json!([to]), "ok"), (json!([]), denied), (json!([to]), "ok"), (Value::Null, denied)]
    {
        file["listeners"][0]["destinations"] = list;
        config(&dir, "agent.yaml", &file);
        agent.signal("HUP");
        eventually(expected, || async { (dial(&node, &token, "site", &to).await == expected).then_some(()) })
            .await;
    }
}

#[tokio::test]
async fn the_agent_that_reaches_a_destination_is_found_through_one_node_and_two() {
    let nodes = guarded_nodes(2).await;
    let dir = TempDir::new().unwrap();
    let service = Service::start("db").await;
    let closed = free_addr().to_string();
    let to = service.addr.to_string();
    let token = token_for(&["site"]);
    let fixed = json!({"endpoint_id": "site", "protocol": "tcp", "addr": closed});
    let connect = json!({"url": format!("http://{}", nodes[0].upstream), "tunnels": 1});
    let _agents = [("a", site(&[service.addr.to_string()])), ("b", site(&[closed])), ("c", fixed)].map(
        |(name, listener)| {
            let file =
                config(&dir, &format!("{name}.yaml"), &json!({"connect": connect, "listeners": [listener]}));
            Program::start(piko(), &["agent".into(), file])
        },
    );
    nodes[0].upstreams(3).await;
    for node in &nodes {
        assert_eq!(dial(node, &token, "site", &free_addr().to_string()).await, "destination_not_allowed");
        let (local, _forward) =
            forward(node.proxy, "site", &[&format!("--to={to}"), &format!("--connect.token={token}")]).await;
        for _ in 0..40 {
            assert_eq!(get(local, "/", &[]).await.unwrap().status, 200);
        }
    }
}
