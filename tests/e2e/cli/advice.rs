//! Advice that names a flag, a key or a command. Each test provokes it, does what it says, and checks that the problem is
//! gone while another endpoint still works.

use std::collections::BTreeSet;

use piko_test_support::client::{HttpResponse, get};
use piko_test_support::nginx::NginxProcess;
use piko_test_support::program::{Node, Program};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, require};
use piko_wire::failure::AgentFailure;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::printed::{Shell, published};
use super::public_server::PublicServer;
use crate::certificates::sni::tls_service;
use crate::piko;
use crate::tokens::{KEY, token_for};

const BODY: &str = "the-service";
/// The example of the guide to access policies: `alice` with the password `wonderland`.
const PASSWORD_FILE: &str = "alice:$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu\n";

/// The texts between backticks.
fn quoted(advice: &str) -> Vec<&str> {
    advice.split('`').skip(1).step_by(2).collect()
}

/// A node whose endpoint `other` must keep working.
struct Site {
    node: Node,
    shell: Shell,
    service: Service,
    _other: Program,
}

impl Site {
    async fn start() -> Site {
        let node = Node::start(piko(), &[], &[]);
        node.ready().await;
        let mut shell = Shell::new();
        shell.profile += &format!("export PIKO_CONNECT_URL=http://{}\n", node.upstream);
        let service = Service::start(BODY).await;
        let other = shell.start(&format!("piko agent http other {}", service.addr));
        node.routes("other", 200).await;
        Site { node, shell, service, _other: other }
    }

    async fn listen(&self, endpoint: &str, mut listener: Value) -> Program {
        listener["endpoint_id"] = endpoint.into();
        self.shell.write(endpoint, &json!({ "listeners": [listener] }).to_string());
        let agent = self.shell.start(&format!("piko agent start --config.path {endpoint}"));
        agent.line_with("endpoint published").await;
        agent
    }

    async fn get(&self, endpoint: &str, path: &str, more: &[(&str, &str)]) -> HttpResponse {
        let host = format!("{endpoint}.example.com");
        get(self.node.proxy, path, &[&[("host", host.as_str())], more].concat()).await.unwrap()
    }
}

fn hint_of(response: &HttpResponse) -> String {
    let body: Value = serde_json::from_slice(&response.body).unwrap();
    body["hint"].as_str().unwrap_or_else(|| panic!("no hint: {body}")).to_owned()
}

/// A service that speaks only HTTP/2 without TLS, as gRPC servers do.
async fn h2c_service() -> (String, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let task = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(stream).await?;
                while let Some((_, mut respond)) = connection.accept().await.transpose()? {
                    respond.send_response(http::Response::new(()), true)?;
                }
                Ok::<_, h2::Error>(())
            });
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

#[tokio::test]
async fn the_hint_of_a_failing_service_names_the_fix() {
    require!("curl");
    let site = Site::start().await;
    site.shell.run("piko cert new service --host localhost", 0).await;
    let certs = site.shell.path().join("certs").display().to_string();
    let cert = format!("{certs}/service.pem");
    let key = format!("{certs}/service-key.pem");
    let (tls_addr, _tls_service) = tls_service(&cert, &key, site.service.addr).await;
    let tls = format!("localhost:{}", tls_addr.port());
    let (h2c, _h2c_service) = h2c_service().await;
    site.shell.run("piko cert new agent --client", 0).await;
    // The admin port of a second node stands in for a service that requires a client certificate.
    let flags = [
        format!("--admin.tls.cert={cert}"),
        format!("--admin.tls.key={key}"),
        format!("--admin.tls.client-cas={certs}/ca.pem"),
    ];
    let mtls_service = Node::start(piko(), &[], &flags.each_ref().map(String::as_str));
    let mtls = format!("https://localhost:{}", mtls_service.admin.port());
    let identity = "--cert certs/agent.pem --key certs/agent-key.pem";
    site.shell.prints(&format!("curl -k -i {identity} {mtls}/health"), "200").await;
    let with_identity =
        json!({ "root_cas": "certs/ca.pem", "cert": "certs/agent.pem", "key": "certs/agent-key.pem" });
    let plain = site.service.addr.to_string();
    // An admin port refuses a foreign host.
    let with_tls = |addr: &str, tls: Value| json!({ "addr": addr, "tls": tls, "host_header": "service" });
    let trusted = with_tls(&format!("https://{tls}"), json!({ "root_cas": "certs/ca.pem" }));
    let at = |addr: String| json!({ "addr": addr });
    let cases = [
        ("service_refused", "addr", "/", at(free_addr().to_string()), at(plain.clone())),
        ("service_tls_untrusted", "tls.root_cas", "/", at(format!("https://{tls}")), trusted.clone()),
        (
            "service_closed",
            "tls.cert",
            "/health",
            with_tls(&mtls, json!({ "root_cas": "certs/ca.pem" })),
            with_tls(&mtls, with_identity),
        ),
        ("service_speaks_tls", "use https://", "/", at(format!("http://{tls}")), trusted),
        (
            "service_speaks_no_tls",
            "use http://",
            "/",
            at(format!("https://{plain}")),
            at(format!("http://{plain}")),
        ),
        ("service_speaks_http2", "use h2c://", "/", at(format!("http://{h2c}")), at(format!("h2c://{h2c}"))),
        (
            "service_speaks_no_http2",
            "use http://",
            "/",
            at(format!("h2c://{plain}")),
            at(format!("http://{plain}")),
        ),
        (
            "service_timeout",
            "timeout",
            "/slow/500",
            json!({ "addr": plain, "timeout": "10ms" }),
            json!({ "addr": plain, "timeout": "1m" }),
        ),
    ];
    for (number, (code, advice, path, wrong, fixed)) in cases.iter().enumerate() {
        let [before, after] = ["before", "after"].map(|name| format!("{name}{number}"));
        let _agents = [site.listen(&before, wrong.clone()).await, site.listen(&after, fixed.clone()).await];
        let response = site.get(&before, path, &[]).await;
        assert_eq!(response.header("x-piko-error"), *code);
        assert!(hint_of(&response).contains(advice), "{}", response.text());
        assert_eq!(site.get(&after, path, &[]).await.status, 200, "{code}");
    }
    assert_eq!(site.get("other", "/", &[]).await.status, 200);

    // The first is a missing client certificate in TLS 1.2, with the hint of `service_closed`. The others are fixed in the
    // network or in the list of destinations, which `agent::` tests.
    let elsewhere = ["service_tls_failed", "service_no_route", "service_dns", "destination_not_allowed"];
    let followed = BTreeSet::from_iter(cases.iter().map(|(code, ..)| *code).chain(elsewhere));
    for row in AgentFailure::ALL.map(AgentFailure::row) {
        let names_a_key = row.hint.contains("listener's") || row.hint.contains("tls.");
        assert!(!names_a_key || followed.contains(row.code), "no test follows the hint of {}", row.code);
    }
}

/// Like the development server of Next.js 16, which writes one word and closes if it does not know the origin.
async fn development_server() -> (String, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let own_origin = format!("origin: http://{addr}");
    let task = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") && stream.read_buf(&mut head).await.is_ok_and(|read| read > 0)
            {
            }
            let mut response = "Unauthorized";
            if String::from_utf8_lossy(&head).to_lowercase().contains(&own_origin) {
                response =
                    "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n";
            }
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

#[tokio::test]
async fn a_refused_websocket_of_a_page_points_to_the_host_header() {
    let site = Site::start().await;
    let (addr, _server) = development_server().await;
    let upgrade = async |endpoint: &str| {
        let origin = format!("http://{endpoint}.example.com");
        let key = ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
        site.get(
            endpoint,
            "/_next/hmr",
            &[("origin", &origin), ("connection", "upgrade"), ("upgrade", "websocket"), key],
        )
        .await
    };
    let agent = site.listen("plain", json!({ "addr": addr })).await;
    assert!(
        !hint_of(&site.get("plain", "/", &[]).await).contains("host"),
        "any other request points to the port"
    );
    assert!(hint_of(&upgrade("plain").await).contains("host_header to service"));
    agent.line_with("--host-header service").await;

    let _by_key = site.listen("key", json!({ "addr": addr, "host_header": "service" })).await;
    let by_flag = site.shell.start(&format!("piko agent http flag {addr} --host-header service"));
    by_flag.line_with("endpoint published").await;
    for endpoint in ["key", "flag"] {
        assert_eq!(upgrade(endpoint).await.status, 101);
    }
    assert_eq!(site.get("other", "/", &[]).await.status, 200);
}

#[tokio::test]
async fn a_dropped_upgrade_names_the_directives_of_nginx() {
    require!("nginx");
    let site = Site::start().await;
    let balancer = async |directives: &str| {
        let addr = free_addr();
        let server =
            format!("listen {addr}; location / {{ proxy_pass http://{}; {directives} }}", site.node.upstream);
        (NginxProcess::start(format!("events {{}} http {{ server {{ {server} }} }}"), addr).await, addr)
    };
    let (_defaults, addr) = balancer("").await;
    let command = |addr| format!("piko agent http app {} --connect.url http://{addr}", site.service.addr);
    let refusal = site.shell.start(&command(addr)).line_with("load balancer").await;
    site.shell.prints(&format!("piko doctor agent --connect.url http://{addr}"), "load balancer").await;

    let (_corrected, addr) = balancer(&quoted(&refusal).concat()).await;
    let _agent = site.shell.start(&command(addr));
    site.node.routes("app", 200).await;
    site.node.routes("other", 200).await;
}

#[tokio::test]
async fn the_hints_for_a_client_name_its_header_and_its_command() {
    let node = Node::start(piko(), &[], &[&format!("--proxy.auth.hmac-secret-key={KEY}")]);
    node.ready().await;
    let service = Service::start(BODY).await;
    let shell = Shell::new();
    let agent =
        shell.start(&format!("piko agent tcp db {} --connect.url http://{}", service.addr, node.upstream));
    agent.line_with("endpoint published").await;
    let endpoint = ("x-piko-endpoint", "db");

    let hint = hint_of(&get(node.proxy, "/", &[endpoint]).await.unwrap());
    let header = quoted(&hint)[0].replace("TOKEN", &token_for(&["db"]));
    let hint = hint_of(&get(node.proxy, "/", &[endpoint, header.split_once(": ").unwrap()]).await.unwrap());
    let local = free_addr();
    let flags = format!("--connect.url http://{} --connect.token {}", node.proxy, token_for(&["db"]));
    let _forward = shell.start(&format!("{} tcp {local} db {flags}", quoted(&hint)[0]));
    eventually("the service responds", || async {
        get(local, "/", &[]).await.ok().filter(|response| response.status == 200)
    })
    .await;
}

#[tokio::test]
async fn tips_for_flags_and_keys_lead_to_a_valid_command() {
    let shell = Shell::new();
    for (wrong, tip, right) in [
        ("tcp 22 --port 2222", "--remote-port PORT", "tcp 22 --remote-port 2222"),
        ("http 3000 --oauth google", "--login NAME", "http 3000 --login google"),
        ("http 3000 --remote-port 80", "piko agent tcp", "tcp 3000 --remote-port 80"),
    ] {
        assert!(shell.run(&format!("piko agent {wrong}"), 2).await.contains(tip), "{wrong}");
        let unreachable = format!("--connect.url http://{} --connect.timeout 100ms", free_addr());
        shell.run(&format!("piko agent {right} {unreachable}"), 69).await;
    }
    let policy = |keys: &str| format!("proxy: {{trusted_proxies: [], endpoints: {{a: {keys}}}}}");
    for (wrong, tip, right) in [
        (
            policy("{allow_ips: [10.0.0.0/8]}"),
            "put it under `access`",
            policy("{access: {allow_ips: [10.0.0.0/8]}}"),
        ),
        (policy("{addr: 3000}"), "expected one of", policy("{port: 3000}")),
        (
            "listeners: [{endpoint_id: a, port: 1}]".into(),
            "expected one of",
            "listeners: [{endpoint_id: a, addr: 1}]".into(),
        ),
        (
            "```yaml\nlog: {level: INFO}\nconnect: {tunnels: \"2\"}\n```\n".into(),
            "remove the lines that begin with ```",
            "log: {level: INFO}\nconnect: {tunnels: \"2\"}\n".into(),
        ),
    ] {
        shell.write("wrong.yaml", &wrong);
        shell.write("right.yaml", &right);
        let output = shell.run("piko config check wrong.yaml", 78).await;
        assert!(output.contains(tip), "{output}");
        shell.run("piko config check right.yaml", 0).await;
    }
}

/// A public server with a saved connection, and a public site that must stay open.
async fn public_site(service: &Service) -> (PublicServer, Program) {
    let server = PublicServer::start().await;
    server.shell.run(&server.command("piko config save"), 0).await;
    let agent = server.shell.start(&format!("piko agent http app {}", service.addr));
    server.shell.prints(&format!("curl {}", server.url("app.piko.test")), BODY).await;
    (server, agent)
}

#[tokio::test]
async fn private_ssh_leaves_the_public_sites_open() {
    require!("curl", "pebble");
    let service = Service::start(BODY).await;
    let (server, _site) = public_site(&service).await;
    let shell = &server.shell;
    let agent = shell.start(&format!("piko agent tcp app-ssh {}", service.addr));
    let advice = published(&agent, "no_url").await;
    assert!(advice.contains("access.any_of") && !advice.contains("proxy.auth"), "{advice}");
    let guide = std::fs::read_to_string(super::walkthrough::shipped("docs/guides/tcp.md")).unwrap();
    assert!(guide.contains(&format!("## {}\n", advice.split('"').nth(1).unwrap())));

    shell.write("ssh.htpasswd", PASSWORD_FILE);
    server.add_endpoints("{app-ssh: {access: {any_of: [{basic_auth: {file: ssh.htpasswd}}]}}}").await;

    let [anonymous, signed_in] = [free_addr(), free_addr()];
    let forward =
        |local| format!("piko forward tcp {local} app-ssh --connect.url {}", server.url("forward.piko.test"));
    let password = "PIKO_CONNECT_HEADERS='Authorization: Basic YWxpY2U6d29uZGVybGFuZA=='";
    let _signed_in = shell.start(&format!("{password} {}", forward(signed_in)));
    shell.prints(&format!("curl {signed_in}"), BODY).await;
    let refused = shell.start(&forward(anonymous));
    eventually("a client without the password is refused", || async {
        assert!(get(anonymous, "/", &[]).await.is_err());
        refused.log().contains("PIKO_CONNECT_HEADERS").then_some(())
    })
    .await;
    shell.prints(&format!("curl {}", server.url("app.piko.test")), BODY).await;
}

#[tokio::test]
async fn refusals_lead_to_the_address_the_token_and_the_port_range() {
    require!("curl", "pebble");
    let service = Service::start(BODY).await;
    let (server, _site) = public_site(&service).await;
    let shell = &server.shell;

    // The site is online, and must not receive the token.
    let served = service.served();
    let command = format!("piko agent http app-two {} --connect.token-file agent.token", service.addr);
    let mut misdirected = shell.start(&format!("{command} --connect.url {}", server.url("app.piko.test")));
    let refusal = misdirected.line_with("use --connect.url").await;
    misdirected.ended("the agent exits").await;
    assert_eq!(service.served(), served);
    let second = shell.start(&format!("{command} {}", refusal.split_once("; use ").unwrap().1));
    shell.prints(&format!("curl {}", published(&second, "url").await), BODY).await;

    let command = format!("piko agent http jellyfin {}", service.addr);
    let refusal = shell.run(&command, 77).await;
    for step in quoted(&refusal).iter().filter(|step| !step.contains("token show")) {
        shell.run(step, 0).await;
    }
    let jellyfin = shell.start(&command);
    shell.prints(&format!("curl {}", published(&jellyfin, "url").await), BODY).await;
    let ssh = shell.start(&format!("piko agent tcp app-ssh {} --remote-port auto", service.addr));
    published(&ssh, "address").await;

    let game = shell.start(&format!(
        "piko agent tcp app-game {} --remote-port {}",
        service.addr,
        free_addr().port()
    ));
    assert!(game.line_with("piko token new --ports").await.contains("outside proxy.ports.range"));
    shell.prints(&format!("curl {}", server.url("app.piko.test")), BODY).await;
}
