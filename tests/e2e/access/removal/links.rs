//! The removal of the CA that has verified another node.

use std::path::Path;

use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use serde_json::json;
use tokio::net::TcpStream;

use super::{Setup, WEBSOCKET, assert_echoes, closes, open, reload, reload_report};
use crate::certificates::tls::Files;
use crate::piko;

/// Two nodes with mutual TLS, and a WebSocket over the link that `entry` has dialed to `exit`.
struct Linked {
    entry: Member,
    exit: Member,
    websocket: TcpStream,
    _agent: Program,
    _service: Service,
}

/// A node with a CA of its own. Its files `client_cas` and `root_cas` start with the CAs of both nodes.
struct Member {
    node: Node,
    files: Files,
    _setup: Setup,
}

impl Linked {
    async fn start() -> Linked {
        let of_entry = Files::make();
        let of_exit = Files::make();
        let cas = [&of_entry, &of_exit].map(|files| read(&files.path("ca"))).concat();
        let exit = Member::start(of_exit, &cas, None).await;
        let entry = Member::start(of_entry, &cas, Some(&exit)).await;
        let service = Service::start("web").await;
        let agent = agent(piko(), exit.node.upstream, &format!("web/{}", service.addr), &[]);
        let websocket = open(entry.node.proxy, WEBSOCKET, 101).await;
        Linked { entry, exit, websocket, _agent: agent, _service: service }
    }
}

impl Member {
    async fn start(files: Files, cas: &str, join: Option<&Member>) -> Member {
        let setup = Setup::new();
        for file in ["client_cas", "root_cas"] {
            std::fs::write(files.path(file), cas).unwrap();
        }
        let mut tls = json!({ "cert": files.path("cert"), "key": files.path("key") });
        tls["client"] = tls.clone();
        tls["client_cas"] = json!(files.path("client_cas"));
        tls["client"]["root_cas"] = json!(files.path("root_cas"));
        setup.write(json!({ "cluster": { "secret": "a secret of the tests", "peer": { "tls": tls } } }));
        let node = setup.start(join.map(|member| member.node.gossip).as_slice());
        node.ready().await;
        Member { node, files, _setup: setup }
    }

    /// Leaves only the CA of `trusted` in `file`.
    fn trust_only(&self, file: &str, trusted: &Member) {
        std::fs::copy(trusted.files.path("ca"), self.files.path(file)).unwrap();
    }
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[tokio::test]
async fn removing_a_ca_from_client_cas_closes_the_link_from_its_node() {
    let linked = Linked::start().await;
    linked.exit.trust_only("client_cas", &linked.exit);
    reload_report(&linked.exit.node).await;
    closes(linked.websocket).await;
    linked.exit.node.program.line_with("its CA was removed from client_cas").await;
    linked.entry.node.program.line_with("failed to link to peer").await;
}

#[tokio::test]
async fn removing_a_ca_from_root_cas_closes_the_link_to_its_node() {
    let linked = Linked::start().await;
    std::fs::write(linked.entry.files.path("root_cas"), "").unwrap();
    let response = reload(&linked.entry.node).await;
    assert!(
        response.status == 422 && response.text().contains("root_cas is unusable"),
        "{}",
        response.text()
    );

    linked.entry.trust_only("root_cas", &linked.entry);
    reload_report(&linked.entry.node).await;
    closes(linked.websocket).await;
    linked.entry.node.program.line_with("its CA was removed from root_cas").await;
    linked.entry.node.program.line_with("failed to link to peer").await;
}

#[tokio::test]
async fn a_link_closes_without_a_reload() {
    let linked = Linked::start().await;
    linked.entry.trust_only("root_cas", &linked.entry);
    closes(linked.websocket).await;
}

#[tokio::test]
async fn a_link_stays_when_another_ca_is_removed() {
    let mut linked = Linked::start().await;
    for (member, other) in [(&linked.entry, &linked.exit), (&linked.exit, &linked.entry)] {
        member.trust_only("client_cas", other);
        member.trust_only("root_cas", other);
        reload_report(&member.node).await;
    }
    assert_echoes(&mut linked.websocket).await;
}
