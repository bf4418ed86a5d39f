//! Tokens that the admin port can verify, but that were issued for something else.

use bytes::Bytes;
use piko_test_support::client::send;
use piko_test_support::program::Node;
use piko_test_support::{eventually, within};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::cli::config_input::WorkDir;
use crate::piko;
use crate::policies::cluster::reload;
use crate::tokens::{KEY, sign};

const OTHER_KEY: &str = "fedcba9876543210fedcba9876543210";

/// A node and the directory of its file.
struct Site {
    node: Node,
    dir: WorkDir,
}

impl Site {
    async fn start(dir: WorkDir, mut config: Value) -> Site {
        config["admin"]["open_probes"] = true.into();
        dir.write("server.yaml", &config.to_string());
        let node =
            Node::start(piko(), &[], &[&format!("--config.path={}/server.yaml", dir.path().display())]);
        node.ready().await;
        Site { node, dir }
    }

    async fn status(&self, token: &str) -> u16 {
        let bearer = format!("Bearer {token}");
        let headers = [("authorization", bearer.as_str())];
        // A node is ready before it has fetched the admin port's keys.
        eventually("the node has its keys", || async {
            let response = send(self.node.admin, "DELETE", "/drain", &headers, Bytes::new()).await.unwrap();
            (response.status != 503).then_some(response.status)
        })
        .await
    }

    /// Whether the token may run a command. `piko token verify` must agree with the node.
    async fn is_admin(&self, token: &str) -> bool {
        let status = self.status(token).await;
        self.dir.write("token", token);
        let verified = self.dir.run("token verify token --config.path server.yaml --port admin", &[]);
        assert!(
            matches!((status, verified.code), (200, Some(0)) | (403, Some(77))),
            "{status}: {verified:?}"
        );
        status == 200
    }
}

fn agent_token() -> String {
    sign(json!({ "piko": { "endpoints": ["app"] } }))
}

/// A directory with the key pair `key`.
fn with_key_pair() -> WorkDir {
    let dir = WorkDir::with(&[]);
    assert_eq!(dir.run("token key key -a ES256", &[]).code, Some(0));
    dir
}

fn issue(dir: &WorkDir, flags: &str) -> String {
    let issued = dir.run(&format!("token new --key-file key {flags}"), &[]);
    assert_eq!(issued.code, Some(0), "{issued:?}");
    issued.stdout.trim().to_owned()
}

#[tokio::test]
async fn a_token_for_endpoints_is_no_admin_token_under_a_shared_key() {
    let auth = json!({ "hmac_secret_key": KEY });
    for (port, section, is_shared) in [
        ("upstream", json!({ "auth": auth }), true),
        ("proxy", json!({ "auth": auth }), true),
        ("upstream", json!({ "tenants": [{ "id": "acme", "auth": auth }] }), true),
        ("proxy", json!({ "tenants": { "acme": { "auth": auth } } }), true),
        ("upstream", json!({ "auth": { "hmac_secret_key": OTHER_KEY } }), false),
    ] {
        let site = Site::start(WorkDir::with(&[]), json!({ "admin": { "auth": auth }, port: section })).await;
        assert_eq!(site.is_admin(&agent_token()).await, !is_shared, "{port}: {section}");
        assert!(site.is_admin(&sign(json!({}))).await, "an admin token of an earlier release");
        assert!(site.is_admin(&sign(json!({ "piko": { "endpoints": ["app"], "admin": "write" } }))).await);
    }
}

#[tokio::test]
async fn a_token_for_all_endpoints_is_no_admin_token() {
    let config = json!({
        "admin": { "auth": { "hmac_secret_key": KEY } },
        "upstream": { "auth": { "hmac_secret_key": KEY, "allow_all_endpoints": true, "audience": "agents" } },
    });
    let site = Site::start(WorkDir::with(&[("key", KEY)]), config).await;
    assert!(!site.is_admin(&sign(json!({ "aud": "agents" }))).await);
    assert!(site.is_admin(&sign(json!({}))).await, "the upstream port would refuse it");
    assert!(site.is_admin(&issue(&site.dir, "--admin --audience agents")).await);
}

#[tokio::test]
async fn a_public_key_is_shared_with_a_key_set_that_holds_it() {
    let dir = with_key_pair();
    let pem = std::fs::read_to_string(dir.path().join("key.pub")).unwrap();
    let config = json!({
        "admin": { "auth": { "ecdsa_public_key": pem } },
        "upstream": { "auth": { "jwks": { "endpoint": "file://key.jwks.json" } } },
    });
    let site = Site::start(dir, config).await;
    assert!(!site.is_admin(&issue(&site.dir, "--endpoints app")).await);
    assert!(site.is_admin(&issue(&site.dir, "--admin")).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_providers_token_for_an_audience_needs_the_port_to_name_it() {
    let keys = with_key_pair();
    let set = std::fs::read_to_string(keys.path().join("key.jwks.json")).unwrap();
    let response =
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{set}", set.len());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/keys", listener.local_addr().unwrap());
    let provider = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    keys.write("claims", r#"{"piko": {}}"#);
    let for_wiki = issue(&keys, "--claims-file claims --audience wiki");
    let file = format!("file://{}/key.jwks.json", keys.path().display());
    for (endpoint, audience, is_admin) in [(&url, "", false), (&url, "wiki", true), (&file, "", true)] {
        let auth = json!({ "jwks": { "endpoint": endpoint }, "audience": audience });
        let site = Site::start(WorkDir::with(&[]), json!({ "admin": { "auth": auth } })).await;
        assert_eq!(site.is_admin(&for_wiki).await, is_admin, "{auth}");
        assert!(site.is_admin(&issue(&keys, "--admin --audience wiki")).await);
    }
    provider.abort();
}

#[tokio::test]
async fn a_reload_that_shares_the_key_ends_the_tokens_admin_rights() {
    let auth = json!({ "hmac_secret_key": KEY });
    let site = Site::start(WorkDir::with(&[]), json!({ "admin": { "auth": auth } })).await;
    let token = agent_token();
    let mut events = TcpStream::connect(site.node.admin).await.unwrap();
    let head = format!("host: localhost\r\nconnection: close\r\nauthorization: Bearer {token}\r\n");
    events.write_all(format!("GET /status/events/stream HTTP/1.1\r\n{head}\r\n").as_bytes()).await.unwrap();
    let mut status_line = [0; 12];
    events.read_exact(&mut status_line).await.unwrap();
    assert_eq!(&status_line, b"HTTP/1.1 200");

    let shared = json!({ "admin": { "auth": auth, "open_probes": true }, "upstream": { "auth": auth } });
    site.dir.write("server.yaml", &shared.to_string());
    site.node.program.signal("HUP");
    eventually("the token is refused", || async { (site.status(&token).await == 403).then_some(()) }).await;
    within("the stream ends", events.read_to_end(&mut Vec::new())).await.unwrap();
}

#[tokio::test]
async fn replacing_a_shared_key_on_one_port_gives_its_tokens_no_admin_rights() {
    let config = |agents: &str| {
        json!({
            "admin": { "auth": { "hmac_secret_key": KEY }, "open_probes": true },
            "upstream": { "auth": { "hmac_secret_key": agents } },
        })
    };
    let site = Site::start(WorkDir::with(&[]), config(KEY)).await;
    site.dir.write("server.yaml", &config(OTHER_KEY).to_string());
    for _ in 0..2 {
        reload(&site.node).await;
        assert_eq!(site.status(&agent_token()).await, 403);
    }
    site.node.program.line_with("replace the key of admin.auth too").await;
}

#[tokio::test]
async fn a_key_stays_known_as_shared_after_a_restart() {
    for signal in ["TERM", "KILL"] {
        let data = tempfile::tempdir().unwrap();
        let config = |agents: &str| {
            json!({
                "data_dir": data.path(),
                "admin": { "auth": { "hmac_secret_key": KEY }, "open_probes": true },
                "upstream": { "auth": { "hmac_secret_key": agents } },
            })
        };
        let mut site = Site::start(WorkDir::with(&[]), config(KEY)).await;
        let file = data.path().join("shared_keys.json");
        let saved = eventually("the key is saved", || async { std::fs::read_to_string(&file).ok() }).await;
        assert!(!saved.contains(KEY), "{saved}");

        site.dir.write("server.yaml", &config(OTHER_KEY).to_string());
        for _ in 0..2 {
            site.node.program.signal(signal);
            site.node.program.ended("the node exits").await;
            site.node.restart();
            site.node.ready().await;
            assert_eq!(site.status(&agent_token()).await, 403, "{signal}");
            assert_eq!(site.status(&sign(json!({}))).await, 200, "an admin token of an earlier release");
            site.node.program.line_with("replace the key of admin.auth too").await;
        }
    }
}

#[tokio::test]
async fn a_reload_saves_a_shared_key_before_it_reports_success() {
    let data = tempfile::tempdir().unwrap();
    let auth = json!({ "hmac_secret_key": KEY });
    let mut config = json!({ "data_dir": data.path(), "admin": { "auth": auth, "open_probes": true } });
    let site = Site::start(WorkDir::with(&[]), config.clone()).await;
    let file = data.path().join("shared_keys.json");
    assert!(!file.exists(), "no key is shared");
    config["upstream"] = json!({ "auth": auth });
    site.dir.write("server.yaml", &config.to_string());
    reload(&site.node).await;
    assert!(file.exists());
}

#[tokio::test]
async fn a_key_that_leaves_a_set_without_a_reload_causes_the_warning() {
    let keys = with_key_pair();
    assert_eq!(keys.run("token key new -a ES256", &[]).code, Some(0));
    let read = |name: &str| std::fs::read_to_string(keys.path().join(name)).unwrap();
    keys.write("agents.json", &read("key.jwks.json"));
    let endpoint = format!("file://{}/agents.json", keys.path().display());
    let config = json!({
        "admin": { "auth": { "ecdsa_public_key": read("key.pub") } },
        "upstream": { "auth": { "jwks": { "endpoint": endpoint, "cache_ttl": "1s" } } },
    });
    let site = Site::start(WorkDir::with(&[]), config).await;
    keys.write("agents.json", &read("new.jwks.json"));
    site.node.program.line_with("replace the key of admin.auth too").await;
}

#[tokio::test]
async fn the_first_format_of_shared_keys_is_read() {
    let digest = Sha256::digest(KEY);
    let entry = json!({
        "key_hash": u64::from_be_bytes(digest[..8].try_into().unwrap()),
        "other_use": { "issuer": "", "audience": "", "allow_all_endpoints": false },
    });
    let data = WorkDir::with(&[("shared_keys.json", &json!({ "format": 1, "data": [entry] }).to_string())]);
    let config = json!({ "data_dir": data.path(), "admin": { "auth": { "hmac_secret_key": KEY } } });
    let site = Site::start(WorkDir::with(&[]), config).await;
    assert_eq!(site.status(&agent_token()).await, 403);
}

#[tokio::test]
async fn a_key_that_leaves_another_ports_set_gives_its_tokens_no_admin_rights() {
    let keys = with_key_pair();
    assert_eq!(keys.run("token key new -a ES256", &[]).code, Some(0));
    let read = |name: &str| std::fs::read_to_string(keys.path().join(name)).unwrap();
    let jwks =
        |name: &str| json!({ "jwks": { "endpoint": format!("file://{}/{name}", keys.path().display()) } });
    keys.write("agents.json", &read("key.jwks.json"));
    let config =
        json!({ "admin": { "auth": jwks("key.jwks.json") }, "upstream": { "auth": jwks("agents.json") } });
    let site = Site::start(WorkDir::with(&[]), config).await;
    let token = issue(&keys, "--endpoints app");
    assert_eq!(site.status(&token).await, 403);
    keys.write("agents.json", &read("new.jwks.json"));
    reload(&site.node).await;
    assert_eq!(site.status(&token).await, 403);
    site.node.program.line_with("replace the key of admin.auth too").await;
}
