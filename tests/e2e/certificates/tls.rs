//! TLS on every port and client connection, with generated certificates.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use piko_test_support::client::{get, raw};
use piko_test_support::program::{Node, Program, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, installed, require};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

use crate::piko;

/// Certificate files: a CA (`ca`), a leaf that it signed (`cert`, `key`), and an unrelated CA (`stranger`).
/// `server-only` is that leaf without the usage `clientAuth`.
pub(crate) struct Files(TempDir);

impl Files {
    pub(crate) fn make() -> Files {
        let dir = tempfile::tempdir().unwrap();
        let authority = |file: &str| {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.distinguished_name.push(DnType::CommonName, file);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let key = KeyPair::generate().unwrap();
            std::fs::write(dir.path().join(file), params.self_signed(&key).unwrap().pem()).unwrap();
            Issuer::new(params, key)
        };
        let ca = authority("ca");
        authority("stranger");
        let key = KeyPair::generate().unwrap();
        let names = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params.not_after = rcgen::date_time_ymd(2100, 1, 1);
        let cert = params.signed_by(&key, &ca).unwrap();
        std::fs::write(dir.path().join("cert"), cert.pem()).unwrap();
        std::fs::write(dir.path().join("key"), key.serialize_pem()).unwrap();
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        std::fs::write(dir.path().join("server-only"), params.signed_by(&key, &ca).unwrap().pem()).unwrap();
        Files(dir)
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    /// `--proxy.tls.cert=… --proxy.tls.key=…` for each port.
    fn on(&self, ports: &[&str]) -> Vec<String> {
        let flags = |port: &&str| ["cert", "key"].map(|file| self.flag(&format!("{port}.tls.{file}"), file));
        ports.iter().flat_map(flags).collect()
    }

    pub(crate) fn flag(&self, name: &str, file: &str) -> String {
        format!("--{name}={}", self.path(file).display())
    }
}

fn start(join: &[SocketAddr], flags: &[String]) -> Node {
    Node::start(piko(), join, &flags.iter().map(String::as_str).collect::<Vec<_>>())
}

fn agent(node: &Node, service: &Service, scheme: &str, more: &[String]) -> Program {
    let mut args = vec![
        "agent".to_owned(),
        format!("--endpoints=my-endpoint/{}", service.addr),
        format!("--connect.url={scheme}://localhost:{}", node.upstream.port()),
    ];
    args.extend_from_slice(more);
    Program::start(piko(), &args)
}

/// Runs curl. Returns the body followed by a line with the status and HTTP version, or curl's error.
async fn curl(ca: &Path, url: &str, more: &[&str]) -> Result<String, String> {
    let ca = ca.display().to_string();
    let common = ["-sS", "-m", "20", "--cacert", &ca, "-w", "\n%{http_code} %{http_version}", url];
    let args: Vec<_> = common.iter().chain(more).map(ToString::to_string).collect();
    let curl = tokio::process::Command::new(installed("curl")).args(args).output().await.unwrap();
    match curl.status.success() {
        true => Ok(String::from_utf8_lossy(&curl.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&curl.stderr).into_owned()),
    }
}

#[tokio::test]
async fn every_port_speaks_tls_between_two_nodes() {
    require!("curl");
    let files = Files::make();
    // The peer port uses the proxy port's certificate, as in Piko in Go.
    let mut flags = files.on(&["proxy", "upstream", "admin"]);
    flags.push(files.flag("proxy.tls.client.root-cas", "ca"));
    let first = start(&[], &flags);
    let second = start(&[first.gossip], &flags);
    let service = Service::start("one").await;
    let ca = files.path("ca");
    let url = |addr: SocketAddr, path: &str| format!("https://localhost:{}{path}", addr.port());
    for node in [&first, &second] {
        eventually("the node is ready", || async {
            curl(&ca, &url(node.admin, "/ready"), &[]).await.ok()?.contains("200").then_some(())
        })
        .await;
    }
    let metrics = curl(&ca, &url(first.admin, "/metrics"), &[]).await.unwrap();
    for port in ["proxy", "upstream", "admin", "peer"] {
        let line = format!("piko_tls_certificate_expiry_timestamp_seconds{{port=\"{port}\"}} 4102444800\n");
        assert!(metrics.contains(&line), "{port}: {metrics}");
    }
    let _agent = agent(&first, &service, "https", &[files.flag("connect.tls.root-cas", "ca")]);
    let endpoint = ["-H", "x-piko-endpoint: my-endpoint"];
    for node in [&first, &second] {
        let response = eventually("the endpoint is served", || async {
            let response = curl(&ca, &url(node.proxy, "/x"), &endpoint).await.ok()?;
            response.ends_with("200 2").then_some(response)
        })
        .await;
        assert!(response.contains(r#""x-forwarded-proto":["https"]"#), "{response}");
        let http1 = curl(&ca, &url(node.proxy, "/x"), &["-H", endpoint[1], "--http1.1"]).await.unwrap();
        assert!(http1.ends_with("200 1.1"), "{http1}");
    }
    // Query the other node's status over TLS.
    let admin = format!("https://localhost:{}", first.admin.port());
    let root = files.path("ca").display().to_string();
    let status = |more: &[&str]| {
        let common = ["status", "cluster", "nodes", "--server.url", &admin];
        run(piko(), &[&common[..], more].concat())
    };
    let nodes = status(&["--tls.root-cas", &root, "-o", "json"]);
    let nodes: serde_json::Value = serde_json::from_slice(&nodes.stdout).unwrap();
    let other = nodes.as_array().unwrap().iter().find(|node| node["upstreams"] == 0).unwrap();
    let there = status(&["--tls.root-cas", &root, "--forward", other["id"].as_str().unwrap()]);
    assert!(there.status.success(), "{}", String::from_utf8_lossy(&there.stderr));
    let untrusted = status(&[]);
    assert_eq!(untrusted.status.code(), Some(69));
    let stderr = String::from_utf8_lossy(&untrusted.stderr).into_owned();
    assert!(stderr.contains("certificate"), "{stderr}");
}

#[tokio::test]
async fn agents_check_the_nodes_certificate() {
    let files = Files::make();
    let node = start(&[], &files.on(&["upstream"]));
    node.ready().await;
    let service = Service::start("one").await;
    let assert_fails = async |scheme: &str, more: &[String], expected: &str| {
        let mut program = agent(&node, &service, scheme, more);
        assert_eq!(program.ended("the agent gives up").await.code(), Some(1), "{}", program.log());
        assert!(program.log().contains(expected), "{}", program.log());
    };
    assert_fails("https", &[files.flag("connect.tls.root-cas", "stranger")], "certificate not accepted")
        .await;
    let name = "--connect.tls.server-name=other.example.com".to_owned();
    assert_fails("https", &[files.flag("connect.tls.root-cas", "ca"), name], "certificate not accepted")
        .await;
    assert_fails("http", &[], "400").await;
    for good in [files.flag("connect.tls.root-cas", "ca"), "--connect.tls.insecure-skip-verify".to_owned()] {
        let _agent = agent(&node, &service, "https", &[good]);
        node.routes("my-endpoint", 200).await;
    }
}

#[tokio::test]
async fn client_certificates_are_required_when_configured() {
    require!("curl");
    let files = Files::make();
    let mut flags = files.on(&["proxy", "upstream", "admin"]);
    for port in ["proxy", "upstream", "admin"] {
        flags.push(files.flag(&format!("{port}.tls.client-cas"), "ca"));
    }
    let node = start(&[], &flags);
    let service = Service::start("one").await;
    let cert = files.path("cert").display().to_string();
    let key = files.path("key").display().to_string();
    let ca = files.path("ca");
    let own = ["--cert", &cert, "--key", &key];
    let ready = format!("https://localhost:{}/ready", node.admin.port());
    eventually("the node is ready", || async {
        curl(&ca, &ready, &own).await.ok()?.contains("200").then_some(())
    })
    .await;
    assert!(curl(&ca, &ready, &[]).await.is_err());
    let root = files.flag("connect.tls.root-cas", "ca");
    // The default connect timeout is as long as the test's deadline.
    let mut untrusted = agent(&node, &service, "https", &[root.clone(), "--connect.timeout=2s".to_owned()]);
    assert_eq!(untrusted.ended("the agent gives up").await.code(), Some(69), "{}", untrusted.log());
    // The error names the missing setting, not just the I/O failure.
    assert!(untrusted.log().contains("connect.tls.cert"), "{}", untrusted.log());
    let known = [root, files.flag("connect.tls.cert", "cert"), files.flag("connect.tls.key", "key")];
    let _agent = agent(&node, &service, "https", &known);
    let url = format!("https://localhost:{}/", node.proxy.port());
    let endpoint = ["-H", "x-piko-endpoint: my-endpoint"];
    eventually("the endpoint is served", || async {
        let response = curl(&ca, &url, &[&endpoint[..], &own].concat()).await.ok()?;
        response.ends_with("200 2").then_some(())
    })
    .await;
    assert!(curl(&ca, &url, &endpoint).await.is_err());
}

/// Short-lived certificates, and even their CA, may be renewed while an agent runs.
#[tokio::test]
async fn agent_reconnects_with_renewed_certificates() {
    let files = Files::make();
    let mut flags = files.on(&["upstream"]);
    flags.push(files.flag("upstream.tls.client-cas", "ca"));
    let mut node = start(&[], &flags);
    node.ready().await;
    let service = Service::start("one").await;
    let own = [("root-cas", "ca"), ("cert", "cert"), ("key", "key")];
    let own = own.map(|(key, file)| files.flag(&format!("connect.tls.{key}"), file));
    let _agent = agent(&node, &service, "https", &own);
    node.routes("my-endpoint", 200).await;
    let renewed = Files::make();
    for file in ["ca", "cert", "key"] {
        std::fs::copy(renewed.path(file), files.path(file)).unwrap();
    }
    node.program.kill();
    node.restart();
    node.ready().await;
    node.routes("my-endpoint", 200).await;
}

/// A service's CA may also be renewed while its agent runs.
#[tokio::test]
async fn agent_trusts_a_renewed_service_certificate() {
    let files = Files::make();
    let service = Service::start("one").await;
    // A second node terminates TLS in front of the service.
    let mut behind = start(&[], &files.on(&["proxy"]));
    behind.ready().await;
    let _behind =
        piko_test_support::program::agent(piko(), behind.upstream, &format!("inner/{}", service.addr), &[]);
    behind.upstreams(1).await;
    let node = start(&[], &[]);
    node.ready().await;
    let config = files.path("agent.yaml");
    let yaml = format!(
        "listeners: [{{endpoint_id: my-endpoint, addr: 'https://localhost:{}', tls: {{root_cas: {}}}}}]\n\
         connect: {{url: 'http://{}'}}\n",
        behind.proxy.port(),
        files.path("ca").display(),
        node.upstream
    );
    std::fs::write(&config, yaml).unwrap();
    let args = ["agent", "start", "--config.path", &config.display().to_string()];
    let _agent = Program::start(piko(), &args.map(str::to_owned));
    let wait_for_200 = || {
        eventually("a response", || async {
            let headers = [("x-piko-endpoint", "my-endpoint"), ("host", "inner.example.com")];
            get(node.proxy, "/", &headers).await.ok().filter(|response| response.status == 200)
        })
    };
    wait_for_200().await;
    let renewed = Files::make();
    for file in ["ca", "cert", "key"] {
        std::fs::copy(renewed.path(file), files.path(file)).unwrap();
    }
    behind.program.kill();
    behind.restart();
    wait_for_200().await;
}

/// Pingora's connector, although unused, panics on an invalid system certificate if it loads them at startup.
#[tokio::test]
async fn invalid_system_certificate_does_not_stop_the_node() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "-----BEGIN CERTIFICATE-----\nbm9uZQ==\n-----END CERTIFICATE-----\n").unwrap();
    let variable = ("SSL_CERT_FILE", file.path().display().to_string());
    Node::start_with(piko(), &[], &[], &[variable]).ready().await;
}

#[tokio::test]
async fn plain_http_to_a_tls_port_returns_400() {
    let files = Files::make();
    let node = start(&[], &files.on(&["upstream", "admin"]));
    for addr in [node.upstream, node.admin] {
        let response = eventually("the port is open", || async {
            raw(addr, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.ok()
        })
        .await;
        assert!(response.starts_with("HTTP/1.0 400"), "{response}");
        assert!(response.contains("Client sent an HTTP request to an HTTPS server"), "{response}");
    }
}

#[tokio::test]
async fn tls_services_are_verified_and_see_the_clients_host() {
    let files = Files::make();
    let service = Service::start("one").await;
    // A second node terminates TLS in front of the service.
    let protocol = vec!["--proxy.access-log.fields=protocol".to_owned()];
    let behind = start(&[], &[files.on(&["proxy"]), protocol].concat());
    behind.ready().await;
    let _behind =
        piko_test_support::program::agent(piko(), behind.upstream, &format!("inner/{}", service.addr), &[]);
    let node = start(&[], &[]);
    node.ready().await;
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("agent.yaml");
    let listener = |endpoint: &str, tls: String| {
        format!(
            "- {{endpoint_id: {endpoint}, addr: 'https://localhost:{}', tls: {tls}}}\n",
            behind.proxy.port()
        )
    };
    let root = format!("{{root_cas: {}}}", files.path("ca").display());
    let yaml = format!(
        "listeners:\n{}{}{}connect: {{url: 'http://{}'}}\n",
        listener("good", root),
        listener("unknown", "{}".into()),
        listener("unchecked", "{insecure_skip_verify: true}".into()),
        node.upstream
    );
    std::fs::write(&config, yaml).unwrap();
    let args = ["agent", "start", "--config.path", &config.display().to_string()];
    let _agent = Program::start(piko(), &args.map(str::to_owned));
    node.upstreams(3).await;
    let typed = |addr: String| {
        let url = format!("--connect.url=http://{}", node.upstream);
        ["agent".into(), "http".into(), "typed".into(), addr, "--insecure-service".into(), url]
    };
    let _typed = Program::start(piko(), &typed(format!("https://localhost:{}", behind.proxy.port())));
    let plain = run(piko(), &typed("localhost:1".into()).each_ref().map(String::as_str));
    let stderr = String::from_utf8_lossy(&plain.stderr);
    assert!(!plain.status.success() && stderr.contains("https://localhost:1"), "{stderr}");
    // The inner node selects the endpoint by the client's original host.
    let host = [("host", "inner.example.com")];
    for (endpoint, status) in [("good", 200), ("unknown", 502), ("unchecked", 200), ("typed", 200)] {
        let response = eventually("a response", || async {
            let headers = [("x-piko-endpoint", endpoint), host[0]];
            let response = get(node.proxy, "/", &headers).await.ok()?;
            (response.status == status).then_some(response)
        })
        .await;
        if status == 502 {
            assert_eq!(response.header("x-piko-error"), "service_tls_untrusted");
        }
    }
    // ALPN must negotiate HTTP/2, or gRPC services behind TLS would be unreachable.
    let log = eventually("a line for the request", || async {
        Some(behind.program.log()).filter(|log| log.contains("\"protocol\":"))
    })
    .await;
    assert!(log.contains("\"protocol\":\"HTTP/2\"") && !log.contains("HTTP/1.1"), "{log}");
}

#[test]
fn unusable_certificates_are_reported_before_a_port_opens() {
    let files = Files::make();
    let stderr_for = |flags: &[String]| {
        let args = [&["server".to_owned()], flags].concat();
        let output = run(piko(), &args.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(78), "{flags:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let cert = files.flag("upstream.tls.cert", "cert");
    let missing = stderr_for(&[cert.clone(), "--upstream.tls.key=/does/not/exist".into()]);
    assert!(missing.contains("upstream.tls: /does/not/exist"), "{missing}");
    let swapped = stderr_for(&[files.flag("admin.tls.cert", "key"), files.flag("admin.tls.key", "key")]);
    assert!(swapped.contains("admin.tls: ") && swapped.contains("no certificate in it"), "{swapped}");
    let other = KeyPair::generate().unwrap().serialize_pem();
    std::fs::write(files.path("other"), other).unwrap();
    let pair = stderr_for(&[cert, files.flag("upstream.tls.key", "other")]);
    assert!(pair.contains("upstream.tls: ") && pair.contains("certificate and key do not match"), "{pair}");
}

/// A node whose upstream port requires a certificate of the CAs in this file.
async fn with_client_cas(files: &Files, file: &str) -> Node {
    let node =
        start(&[], &[files.on(&["upstream"]), vec![files.flag("upstream.tls.client-cas", file)]].concat());
    node.ready().await;
    node
}

#[tokio::test]
async fn removing_a_client_ca_closes_its_tunnels_and_no_others() {
    let kept = Files::make();
    let removed = Files::make();
    let service = Service::start("one").await;
    let cas = [&kept, &removed].map(|files| std::fs::read_to_string(files.path("ca")).unwrap());
    std::fs::write(kept.path("clients"), cas.concat()).unwrap();
    let node = with_client_cas(&kept, "clients").await;
    let agents = [&kept, &removed].map(|files| {
        let flags = [files.on(&["connect"]), vec![kept.flag("connect.tls.root-cas", "ca")]].concat();
        agent(&node, &service, "https", &flags)
    });
    node.upstreams(2).await;
    assert!(node.metric("piko_tls_client_ca_expiry_timestamp_seconds").await > 0.0);
    std::fs::write(kept.path("clients"), &cas[0]).unwrap();
    // Its TLS session does not let it back in.
    eventually("the agent is refused", || async { agents[1].log().contains("was refused").then_some(()) })
        .await;
    node.upstreams(1).await;
    assert_eq!(node.program.log().matches("client CA removed").count(), 1, "{}", node.program.log());
}

#[tokio::test]
async fn a_certificate_without_client_auth_is_named() {
    let files = Files::make();
    let service = Service::start("one").await;
    let node = with_client_cas(&files, "ca").await;
    let flags = [("root-cas", "ca"), ("cert", "server-only"), ("key", "key")];
    let agent = agent(
        &node,
        &service,
        "https",
        &flags.map(|(key, file)| files.flag(&format!("connect.tls.{key}"), file)),
    );
    eventually("the agent names it", || async { agent.log().contains("clientAuth").then_some(()) }).await;
}
