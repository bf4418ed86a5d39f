//! Client certificates that each endpoint verifies against its own CAs.

use std::path::Path;

use piko_net::tls::{ClientTls, ClientTlsConfig};
use piko_test_support::program::{Node, agent};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::HandshakeKind;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::certificates::tls::Files;
use crate::piko;

const FLEET_FROM_PAGE: &str = "x-piko-endpoint: fleet\r\nsec-fetch-site: same-origin\r\n";

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([format!("{name}.devices.example.com")]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Returns a CA and its certificate.
fn authority(name: &str, parent: Option<&Issuer<'static, KeyPair>>) -> (Issuer<'static, KeyPair>, String) {
    let mut params = params(name);
    let key = KeyPair::generate().unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let cert = match parent {
        Some(parent) => params.signed_by(&key, parent),
        None => params.self_signed(&key),
    };
    let pem = cert.unwrap().pem();
    (Issuer::new(params, key), pem)
}

/// A client that keeps its TLS sessions. `identity` is a file with a certificate chain and its key.
fn client(files: &Files, identity: Option<&Path>) -> TlsConnector {
    let config = ClientTlsConfig {
        root_cas: Some(files.path("ca")),
        cert: identity.map(Path::to_owned),
        key: identity.map(Path::to_owned),
        ..ClientTlsConfig::default()
    };
    ClientTls::load(&config).unwrap().config.into()
}

/// Returns the whole response, and whether the session was resumed.
async fn request(node: &Node, client: &TlsConnector, endpoint: &str) -> (String, bool) {
    request_with(node, client, endpoint, "").await
}

/// Sends the header `lines`, each of which ends in a line break.
async fn request_with(node: &Node, client: &TlsConnector, endpoint: &str, lines: &str) -> (String, bool) {
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let mut stream = client.connect(ServerName::try_from("localhost").unwrap(), stream).await.unwrap();
    let head = format!("GET / HTTP/1.1\r\nhost: {endpoint}.example.com\r\n{lines}connection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    let _ = within("the response ends", stream.read_to_end(&mut response)).await;
    let resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
    (String::from_utf8_lossy(&response).into_owned(), resumed)
}

async fn wait_for(node: &Node, client: &TlsConnector, endpoint: &str, text: &str) {
    eventually(&format!("{endpoint} responds with {text}"), || async {
        request(node, client, endpoint).await.0.contains(text).then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_endpoint_verifies_certificates_against_its_own_cas() {
    let files = Files::make();
    let (root, root_pem) = authority("root", None);
    let (intermediate, intermediate_pem) = authority("intermediate", Some(&root));
    std::fs::write(files.path("devices"), root_pem).unwrap();
    let issue = |params: CertificateParams| {
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &intermediate).unwrap().pem();
        std::fs::write(files.path("identity"), format!("{cert}{intermediate_pem}{}", key.serialize_pem()))
            .unwrap();
        client(&files, Some(&files.path("identity")))
    };
    let mut expired = params("sensor-2");
    let mut server_only = params("sensor-3");
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    server_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let [sensor, camera, expired, server_only] =
        [params("sensor-1"), params("camera-1"), expired, server_only].map(issue);
    let anonymous = client(&files, None);

    let file = files.path("server.yaml");
    std::fs::write(&file, "proxy: {endpoints: {}}").unwrap();
    let cert = files.flag("proxy.tls.cert", "cert");
    let key = files.flag("proxy.tls.key", "key");
    let node = Node::start(piko(), &[], &[&cert, &key, &files.flag("config.path", "server.yaml")]);
    node.ready().await;
    let service = Service::start("one").await;
    let listeners = ["fleet", "sensors", "partner", "open"].map(|name| format!("{name}/{}", service.addr));
    let _agent = agent(piko(), node.upstream, &listeners.join(","), &[]);
    // This session has no certificate, because the port did not request one yet.
    wait_for(&node, &sensor, "fleet", "200 OK").await;

    let reload = |fleet_ca: &str| {
        let method = |ca: &str, names: &str| {
            let ca = files.path(ca);
            format!(
                "{{access: {{any_of: [{{client_cert: {{ca_file: '{}', names: [{names}]}}}}]}}}}",
                ca.display()
            )
        };
        let fleet = method(fleet_ca, "");
        let partner = method("stranger", "");
        let sensors = method("devices", "'sensor-*.devices.example.com'");
        let config =
            format!("proxy: {{endpoints: {{fleet: {fleet}, sensors: {sensors}, partner: {partner}}}}}");
        std::fs::write(&file, config).unwrap();
        node.program.signal("HUP");
    };
    reload("devices");
    let identity = r#""x-piko-auth-user":["sensor-1"]"#;
    wait_for(&node, &sensor, "fleet", identity).await;
    let (response, resumed) = request(&node, &sensor, "fleet").await;
    assert!(resumed && response.contains(identity), "resumed: {resumed}, {response}");
    assert!(response.contains(r#""x-piko-auth-method":["client_cert"]"#), "{response}");

    for (name, client, endpoint, status) in [
        ("sensor", &sensor, "sensors", 200),
        ("sensor", &sensor, "partner", 401),
        ("camera", &camera, "fleet", 200),
        ("camera", &camera, "sensors", 403),
        ("expired", &expired, "fleet", 401),
        ("expired", &expired, "open", 200),
        ("server only", &server_only, "fleet", 401),
        ("anonymous", &anonymous, "fleet", 401),
        ("anonymous", &anonymous, "open", 200),
    ] {
        let (response, _) = request(&node, client, endpoint).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{name} to {endpoint}: {response}");
    }

    let (response, _) = request_with(&node, &sensor, "open", FLEET_FROM_PAGE).await;
    assert!(response.starts_with("HTTP/1.1 403 "), "the page of another endpoint: {response}");

    // Neither the resumed session nor the cached result outlives the CA.
    reload("stranger");
    wait_for(&node, &sensor, "fleet", "HTTP/1.1 401 ").await;
}

#[tokio::test]
async fn a_page_cannot_use_the_certificate_that_the_port_requires() {
    let files = Files::make();
    let (root, root_pem) = authority("root", None);
    std::fs::write(files.path("devices"), root_pem).unwrap();
    let key = KeyPair::generate().unwrap();
    let cert = params("laptop").signed_by(&key, &root).unwrap().pem();
    std::fs::write(files.path("identity"), format!("{cert}{}", key.serialize_pem())).unwrap();
    let visitor = client(&files, Some(&files.path("identity")));
    let flags = [("proxy.tls.cert", "cert"), ("proxy.tls.key", "key"), ("proxy.tls.client-cas", "devices")]
        .map(|(flag, file)| files.flag(flag, file));
    let node = Node::start(piko(), &[], &flags.each_ref().map(String::as_str));
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("blog/{0},fleet/{0}", service.addr), &[]);
    wait_for(&node, &visitor, "blog", "200 OK").await;
    wait_for(&node, &visitor, "fleet", "200 OK").await;
    for (page, status) in [("blog", 403), ("fleet", 200)] {
        let (response, _) = request_with(&node, &visitor, page, FLEET_FROM_PAGE).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{page}: {response}");
    }
}
