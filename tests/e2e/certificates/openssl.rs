//! Certificates and keys as the `openssl` command makes them, against OpenSSL's own server.

use std::net::SocketAddr;
use std::process::Command;
use std::time::UNIX_EPOCH;

use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, installed, require};
use serde_json::json;
use tempfile::TempDir;

use crate::piko;

struct Pki(TempDir);

impl Pki {
    fn new() -> Pki {
        Pki(tempfile::tempdir().unwrap())
    }

    fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    fn openssl(&self, args: &str) {
        let output =
            Command::new(installed("openssl")).args(args.split(' ')).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// `openssl req -x509`: marked as a CA, and with a common name only unless `more` adds names.
    fn self_signed(&self, name: &str, key: &str, more: &str) {
        let files = format!("-keyout {name}.key -out {name}.pem");
        self.openssl(format!("req -x509 -newkey {key} -nodes -subj /CN=localhost {files} {more}").trim());
    }

    /// `openssl x509 -req` without extensions, which is version 1 before OpenSSL 3.2.
    fn bare(&self, name: &str, signer: &str) {
        self.openssl(&format!(
            "req -new -newkey rsa:2048 -nodes -subj /CN=localhost -keyout {name}.key -out csr"
        ));
        self.openssl(&format!("x509 -req -in csr -out {name}.pem {signer}"));
    }

    async fn serve(&self, name: &str, version: &str) -> (SocketAddr, Program) {
        let addr = free_addr();
        let cert = self.path(&format!("{name}.pem"));
        let key = self.path(&format!("{name}.key"));
        let args =
            format!("s_server -www -cipher ALL:@SECLEVEL=0 -accept {addr} -cert {cert} -key {key} {version}");
        let server =
            Program::start(&installed("openssl"), &args.split(' ').map(String::from).collect::<Vec<_>>());
        eventually("openssl listens", || async { tokio::net::TcpStream::connect(addr).await.ok() }).await;
        (addr, server)
    }
}

#[tokio::test]
async fn trust_options_control_certificate_verification() {
    require!("openssl");
    let pki = Pki::new();
    pki.self_signed("plain", "rsa:2048", "");
    pki.self_signed(
        "named",
        "ec -pkeyopt ec_paramgen_curve:P-256",
        "-addext subjectAltName=DNS:other.example",
    );
    pki.self_signed("short", "rsa:1024", "");
    pki.self_signed("p521", "ec -pkeyopt ec_paramgen_curve:P-521", "");
    pki.bare("bare", "-signkey bare.key");
    pki.bare("expired", "-signkey expired.key -days 0");
    // That certificate is still valid during the second in which it was made.
    let second = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let made = second();
    eventually("the certificate expires", || async { (second() > made).then_some(()) }).await;
    let root = |name: &str| json!({ "root_cas": pki.path(&format!("{name}.pem")) });
    let renamed = |name: &str, host: &str| json!({ "root_cas": root(name)["root_cas"], "server_name": host });
    let insecure = json!({ "insecure_skip_verify": true });
    let cases = [
        ("plain", "-tls1_3", root("plain"), 200),
        ("plain", "-tls1_2", root("plain"), 200),
        ("bare", "-tls1_3", root("bare"), 200),
        ("bare", "-tls1_2", root("bare"), 200),
        ("named", "-tls1_2", renamed("named", "other.example"), 200),
        ("bare", "-tls1_2", insecure.clone(), 200),
        ("short", "-tls1_3", insecure.clone(), 200),
        ("p521", "-tls1_3", insecure, 200),
        // Alternative names take precedence over the common name.
        ("named", "-tls1_3", root("named"), 502),
        ("plain", "-tls1_3", renamed("plain", "other.example"), 502),
        ("plain", "-tls1_3", root("bare"), 502),
        ("expired", "-tls1_3", root("expired"), 502),
    ];
    let mut servers = Vec::new();
    let mut listeners = Vec::new();
    for (n, (cert, version, tls, _)) in cases.iter().enumerate() {
        let (addr, server) = pki.serve(cert, version).await;
        let addr = format!("https://localhost:{}", addr.port());
        listeners.push(json!({ "endpoint_id": format!("case{n}"), "addr": addr, "tls": tls }));
        servers.push(server);
    }
    std::fs::write(pki.path("agent.yaml"), json!({ "listeners": listeners }).to_string()).unwrap();
    let node = Node::start(piko(), &[], &[]);
    let flags = [
        format!("--config.path={}", pki.path("agent.yaml")),
        format!("--connect.url=http://{}", node.upstream),
    ];
    let _agent = Program::start(piko(), &[&["agent".to_owned()], &flags[..]].concat());
    node.upstreams(cases.len()).await;
    for (n, case) in cases.iter().enumerate() {
        let endpoint = format!("case{n}");
        node.routes(&endpoint, case.3).await;
        let response = get(node.proxy, "/", &[("x-piko-endpoint", &endpoint)]).await.unwrap();
        let code = if case.3 == 200 { "" } else { "service_tls_untrusted" };
        assert_eq!(response.header("x-piko-error"), code, "{case:?}");
    }
}

/// A client sends a key share for its first group only, so any other choice costs it a round trip.
#[tokio::test]
async fn a_client_gets_its_first_curve() {
    require!("openssl");
    let pki = Pki::new();
    pki.self_signed("node", "rsa:2048", "");
    let cert = pki.path("node.pem");
    let key = pki.path("node.key");
    let mut flags = vec![format!("--upstream.tls.client-cas={cert}")];
    for port in ["proxy", "upstream"] {
        flags.extend([format!("--{port}.tls.cert={cert}"), format!("--{port}.tls.key={key}")]);
    }
    let node = Node::start(piko(), &[], &flags.iter().map(String::as_str).collect::<Vec<_>>());
    node.ready().await;
    for (groups, expected) in [
        ("X25519:P-256:P-384", "X25519"),
        ("P-256:P-384", "prime256v1"),
        ("P-384:P-256", "secp384r1"),
        ("P-384", "secp384r1"),
    ] {
        for (port, version) in [(node.proxy, "-tls1_3"), (node.upstream, "-tls1_3"), (node.proxy, "-tls1_2")]
        {
            let args = format!("s_client -connect {port} {version} -groups {groups} -cert {cert} -key {key}");
            let output = run(&installed("openssl"), &args.split(' ').collect::<Vec<_>>());
            let printed = String::from_utf8_lossy(&output.stdout);
            let chosen = printed.lines().find(|line| line.contains("Temp Key")).unwrap_or_default();
            assert!(chosen.contains(expected), "{args}: {printed}");
        }
    }
}

/// A TLS 1.2 client cannot use a certificate on a curve that it lacks, and P-256 is the one that all have.
#[test]
fn generated_keys_are_on_p256() {
    require!("openssl");
    let pki = Pki::new();
    assert!(
        run(piko(), &["cert", "new", "node", "--host=localhost", "--dir", &pki.path("")]).status.success()
    );
    for file in ["ca.pem", "node.pem"] {
        let output = run(&installed("openssl"), &["x509", "-text", "-in", &pki.path(file)]);
        assert!(String::from_utf8_lossy(&output.stdout).contains("NIST CURVE: P-256"), "{output:?}");
    }
}

#[tokio::test]
async fn self_signed_certificates_work_for_mutual_tls() {
    require!("openssl");
    let pki = Pki::new();
    pki.bare("node", "-signkey node.key");
    pki.self_signed("agent", "rsa:2048", "");
    pki.self_signed("stranger", "rsa:2048", "");
    let flag = |name: &str, file: &str| format!("--{name}={}", pki.path(file));
    let flags = [
        flag("upstream.tls.cert", "node.pem"),
        flag("upstream.tls.key", "node.key"),
        flag("upstream.tls.client-cas", "agent.pem"),
    ];
    let node = Node::start(piko(), &[], &flags.each_ref().map(String::as_str));
    node.ready().await;
    let service = Service::start("one").await;
    let agent = |name: &str| {
        let args = [
            "agent".to_owned(),
            format!("--endpoints={name}/{}", service.addr),
            format!("--connect.url=https://localhost:{}", node.upstream.port()),
            "--connect.timeout=2s".to_owned(),
            flag("connect.tls.root-cas", "node.pem"),
            flag("connect.tls.cert", &format!("{name}.pem")),
            flag("connect.tls.key", &format!("{name}.key")),
        ];
        Program::start(piko(), &args)
    };
    let mut untrusted = agent("stranger");
    assert!(!untrusted.ended("the untrusted agent is refused").await.success());
    let _agent = agent("agent");
    node.routes("agent", 200).await;
}

#[test]
fn unusable_keys_are_reported_with_a_hint() {
    require!("openssl");
    let pki = Pki::new();
    pki.self_signed("good", "rsa:2048", "");
    pki.self_signed("other", "rsa:2048", "");
    pki.self_signed("k256", "ec -pkeyopt ec_paramgen_curve:secp256k1", "");
    pki.openssl("pkey -in good.key -aes256 -passout pass:secret -out encrypted.key");
    pki.openssl("x509 -in good.pem -outform der -out good.der");
    for (cert, key, message) in [
        ("good.pem", "encrypted.key", "decrypt it with `openssl pkey"),
        ("k256.pem", "k256.key", "use RSA of 2048 bits or more"),
        ("good.pem", "other.key", "certificate and key do not match"),
        ("good.der", "good.key", "openssl x509 -inform der"),
    ] {
        let cert = pki.path(cert);
        let key = pki.path(key);
        let output = run(piko(), &["server", "--proxy.tls.cert", &cert, "--proxy.tls.key", &key]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains(message), "{stderr}");
    }
}
