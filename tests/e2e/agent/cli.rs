//! The agent's first-run experience: generated names, URLs, `--serve`, basic auth and error hints.

use std::path::Path;

use piko_test_support::client::{get, send};
use piko_test_support::program::{Node, Program, ShellWrapper, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, within};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::piko;

fn start(node: &Node, args: &[&str]) -> Program {
    let mut all: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    all.push(format!("--connect.url=http://{}", node.upstream));
    Program::start(piko(), &all)
}

/// The only endpoint that the node knows.
async fn only_endpoint(node: &Node) -> String {
    eventually("an endpoint is registered", || async {
        let known: Value = node.status("/status/proxy/endpoints").await;
        known.as_object()?.keys().next().cloned()
    })
    .await
}

#[tokio::test]
async fn an_endpoint_without_a_name_gets_one() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = start(&node, &["agent", "http", &service.addr.to_string()]);
    let name = only_endpoint(&node).await;
    assert_eq!(name.split('-').count(), 3, "{name}");
    node.routes(&name, 200).await;
}

#[tokio::test]
async fn served_directory_requires_basic_auth() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let dir = tempfile::tempdir().unwrap();
    let site = dir.path().join("site");
    std::fs::create_dir(&site).unwrap();
    std::fs::write(site.join("index.html"), "<h1>hello</h1>").unwrap();
    std::fs::write(dir.path().join("login"), "me:secret word\n").unwrap();
    std::fs::write(dir.path().join("outside"), "not served").unwrap();
    std::fs::write(site.join(".env"), "not served").unwrap();
    let site = site.display().to_string();
    let login = dir.path().join("login").display().to_string();
    let args = ["agent", "http", "site", "--serve", &site, "--basic-auth-file", &login];
    let agent = start(&node, &args);
    node.routes("site", 401).await;
    let fetch = |path: &'static str, more: &[(&'static str, &'static str)]| {
        let headers = [&[("x-piko-endpoint", "site")], more].concat();
        let proxy = node.proxy;
        async move { get(proxy, path, &headers).await.unwrap() }
    };
    for more in [&[][..], &[("authorization", "Basic bWU6d3Jvbmc=")], &[("accept", "text/html")]] {
        let refused = fetch("/", more).await;
        assert_eq!((refused.status, refused.header("x-piko-error")), (401, "login_required"), "{more:?}");
        assert!(refused.header("www-authenticate").starts_with("Basic realm="), "{more:?}");
        assert!(refused.text().contains(refused.header("x-request-id")), "{refused:?}");
        let is_page = refused.header("content-type").starts_with("text/html");
        assert_eq!(is_page, more.contains(&("accept", "text/html")));
    }
    let good = ("authorization", "Basic bWU6c2VjcmV0IHdvcmQ=");
    let page = fetch("/", &[good]).await;
    assert_eq!((page.status, page.text()), (200, "<h1>hello</h1>".to_owned()));
    assert_eq!(page.header("content-type"), "text/html; charset=utf-8");
    assert_eq!(fetch("/nothing", &[good]).await.status, 404);
    let parts = fetch("/", &[good, ("range", "bytes=0-1,4-5")]).await;
    assert_eq!(
        (parts.status, parts.text()),
        (200, "<h1>hello</h1>".to_owned()),
        "a multi-range request gets the whole file"
    );
    for path in ["/../outside", "/%2e%2e/outside", "/..%2foutside", "/.env"] {
        let response = fetch(path, &[good]).await;
        assert!(
            response.status != 200 && !response.text().contains("not served"),
            "{path}: {}",
            response.status
        );
    }
    assert!(!agent.log().contains("secret word"), "{}", agent.log());
    let missing = run(piko(), &["agent", "http", "--serve", "/does/not/exist"]);
    assert!(String::from_utf8_lossy(&missing.stderr).contains("--serve /does/not/exist"), "{missing:?}");
}

/// Ignoring any of these would silently leave the service unprotected.
#[tokio::test]
async fn unusable_basic_auth_prevents_startup() {
    let dir = tempfile::tempdir().unwrap();
    let empty = dir.path().join("login").display().to_string();
    std::fs::write(&empty, "\n").unwrap();
    for (args, login, expected) in [
        (
            &["agent", "http", "web", "4000", "--basic-auth-file", &empty][..],
            None,
            "is empty, which would disable",
        ),
        (&["agent", "http", "web", "4000"], Some(""), "is empty, which would disable"),
        (&["agent", "http", "web", "4000"], Some("anna:a\nben\n"), "must be USER:PASSWORD"),
        (&["agent", "http", "web", "4000"], Some("anna:$apr1$a$b"), "is an htpasswd hash"),
        (
            &["agent", "--endpoints=web/4000"],
            Some("me:secret"),
            "PIKO_BASIC_AUTH: only applies to `piko agent http`",
        ),
    ] {
        let args: Vec<String> = args.iter().map(ToString::to_string).collect();
        let login: Vec<_> = login.map(|login| ("PIKO_BASIC_AUTH", login.to_owned())).into_iter().collect();
        let mut agent = Program::start_with(piko(), &args, &login);
        assert_eq!(agent.ended("the agent").await.code(), Some(78), "{args:?}: {}", agent.log());
        assert!(agent.log().contains(expected), "{args:?}: {}", agent.log());
    }
}

#[tokio::test]
async fn directory_is_served_without_a_temp_dir() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let dir = tempfile::tempdir().unwrap();
    let large: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    std::fs::write(dir.path().join("large"), &large).unwrap();
    let site = dir.path().display().to_string();
    let url = format!("--connect.url=http://{}", node.upstream);
    let args = ["agent", "http", "site", "--serve", &site, &url].map(str::to_owned);
    let _agent = Program::start_with(piko(), &args, &[("TMPDIR", format!("{site}/missing"))]);
    node.routes("site", 404).await;
    let headers = [("x-piko-endpoint", "site")];
    assert!(get(node.proxy, "/large", &headers).await.unwrap().body == large);
    let head = send(node.proxy, "HEAD", "/large", &headers, Default::default()).await.unwrap();
    assert_eq!((head.status, head.header("content-length"), head.body.len()), (200, "3000000", 0));
    let post = send(node.proxy, "POST", "/large", &headers, "a=1".into()).await.unwrap();
    assert_eq!((post.status, post.header("allow")), (405, "GET,HEAD"));
}

#[tokio::test]
async fn agent_drains_when_its_terminal_closes() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let dir = tempfile::tempdir().unwrap();
    let program = piko().display().to_string();
    let log = dir.path().join("log");
    let url = format!("--connect.url=http://{}", node.upstream);
    // The tests themselves may run under `nohup`.
    let agent =
        format!("exec env --default-signal=HUP {program} agent http site 1 {url} 2>{}", log.display());
    let mut terminal =
        Program::start(Path::new("script"), &["-q", "-c", &agent, "/dev/null"].map(str::to_owned));
    let logged = |text| std::fs::read_to_string(&log).is_ok_and(|log| log.contains(text)).then_some(());
    // The node counts an upstream before the agent has its confirmation. Until then, there is nothing to drain.
    eventually("the agent connects", || async { logged("\"connected\"") }).await;
    terminal.kill();
    eventually("the agent drains", || async { logged("shutting down: draining requests") }).await;
}

/// Exiting with 0 on SIGHUP would look deliberate to systemd, which would not restart the agent.
#[tokio::test]
async fn daemonized_agent_survives_sighup() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let program = piko().display().to_string();
    let url = format!("--connect.url=http://{}", node.upstream);
    let args = ["env", "--default-signal=HUP", &program, "agent", "--endpoints=a/localhost:1", &url];
    let agent = Program::start(Path::new("setsid"), &args.map(str::to_owned));
    node.upstreams(1).await;
    agent.signal("HUP");
    eventually("the agent logs a hint", || async {
        agent.log().contains("restart this process").then_some(())
    })
    .await;
    node.upstreams(1).await;
}

#[tokio::test]
async fn agent_survives_downloads_that_exhaust_its_fds() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("index.html"), "here").unwrap();
    std::fs::File::create(dir.path().join("large")).unwrap().set_len(1 << 30).unwrap();
    let limited =
        ShellWrapper::new(piko(), "ulimit -n 40 && ulimit -S -n 30 && export TOKIO_WORKER_THREADS=1 &&", "");
    let site = dir.path().display().to_string();
    let mut args = ["agent", "http", "site", "--serve", &site].map(str::to_owned).to_vec();
    args.push(format!("--connect.url=http://{}", node.upstream));
    let agent = Program::start(&limited.path, &args);
    node.routes("site", 200).await;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", agent.pid())).unwrap();
    let files = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    assert_eq!(files.split_whitespace().nth(3), Some("40"), "the soft limit is raised");
    let mut held = Vec::new();
    loop {
        let mut download = TcpStream::connect(node.proxy).await.unwrap();
        download.write_all(b"GET /large HTTP/1.1\r\nhost: a\r\nx-piko-endpoint: site\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        within("a response", download.read_exact(&mut status)).await.unwrap();
        if &status == b"HTTP/1.1 503" {
            break;
        }
        assert!(&status == b"HTTP/1.1 200" && held.len() < 40, "{}", status.escape_ascii());
        held.push(download);
    }
    drop(held);
    node.routes("site", 200).await;
}

/// On a terminal, the agent prints the public URLs that the node reports. script(1) provides the terminal.
#[tokio::test]
async fn agent_prints_the_public_url_from_its_node() {
    let node = Node::start(piko(), &[], &["--proxy.public-url=https://*.tunnel.example.com"]);
    node.ready().await;
    let service = Service::start("one").await;
    let at_a_terminal = |args: String| {
        let mut command = std::process::Command::new("script");
        let line = format!("exec {} {args}", piko().display());
        command.args(["-q", "-e", "-c", &line, "/dev/null"]).stdin(std::process::Stdio::null());
        command.stdout(std::process::Stdio::piped()).spawn().unwrap()
    };
    let read = |child: std::process::Child| {
        let output = child.wait_with_output().unwrap();
        String::from_utf8_lossy(&output.stdout).replace('\r', "")
    };
    let url = format!("--connect.url=http://{}", node.upstream);
    let child = at_a_terminal(format!("agent http shop {} {url} --qr", service.addr));
    node.routes("shop", 200).await;
    let pid = child.id().to_string();
    let ended = std::process::Command::new("sh")
        .args(["-c", &format!("kill -TERM $(cat /proc/{pid}/task/{pid}/children)")])
        .status()
        .unwrap();
    assert!(ended.success());
    let printed = read(child);
    let line = format!("  https://shop.tunnel.example.com → http://{}\n", service.addr);
    assert!(
        printed.contains(&line) && printed.contains("Try: curl https://shop.tunnel.example.com\n"),
        "{printed}"
    );
    assert!(printed.contains('\u{2588}'), "the URL as a QR code, too: {printed}");
    let is_request = |line: &str| line.contains("  200 ") && line.ends_with("shop  GET /") && line.len() < 50;
    assert!(printed.lines().any(is_request), "{printed}");
    assert!(printed.contains("Press Ctrl-C again"), "printed at the first signal: {printed}");
    let again = printed.lines().filter(|line| line.contains("INFO") && !line.contains(" request"));
    assert_eq!(again.count(), 0, "not repeated as log lines: {printed}");

    let nobody = free_addr();
    let child =
        at_a_terminal(format!("agent http shop 1 --connect.url=http://{nobody} --connect.timeout=1s"));
    let printed = read(child);
    let expected = format!(
        "Not connected: connect to http://{nobody}/: Connection refused (os error 111) (check that the node is \
         running and the port is correct)\n  attempt 1 failed; retrying in "
    );
    assert!(printed.contains(&expected), "{printed}");
}

/// A library's error says what failed, but not how to fix it.
#[tokio::test]
async fn connect_errors_include_a_hint() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let agent = |url: String| {
        Program::start(piko(), &["agent", "http", "a", "1", "--connect.url", &url].map(str::to_owned))
    };
    for (port, hint) in
        [(node.proxy, "that address is for clients"), (node.admin, "that port does not accept agents")]
    {
        let mut refused = agent(format!("http://{port}"));
        assert!(!refused.ended("the agent gives up").await.success());
        assert!(refused.log().contains(hint), "{port}: {}", refused.log());
    }
    // A failed handshake is retried.
    let retrying = agent(format!("https://{}", node.upstream));
    eventually("the hint is logged", || async {
        retrying.log().contains("the port does not speak TLS: use http://").then_some(())
    })
    .await;
}

#[tokio::test]
async fn agent_gets_no_url_that_leads_to_another_endpoint() {
    let dir = tempfile::tempdir().unwrap();
    let proxy = serde_json::json!({"proxy": {"public_url": "http://*.example.com", "endpoints": {"blog": {"hosts": ["www.example.com"]}}}});
    let node = Node::start(piko(), &[], &[&super::destinations::config(&dir, "server.yaml", &proxy)]);
    node.ready().await;
    let agent = piko_test_support::program::agent(piko(), node.upstream, &format!("www/{}", node.admin), &[]);
    eventually("the reason is logged", || async {
        agent.log().contains("belongs to another endpoint").then_some(())
    })
    .await;
}
