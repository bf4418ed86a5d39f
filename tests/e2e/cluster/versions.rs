//! Mixed-version clusters: an earlier release and the current build, as during a rolling upgrade.
//!
//! `make versions` builds each release and passes its path in `PIKO_LAST_RELEASE`. With
//! `PIKO_LAST_RELEASE_JOINS=false` the nodes stay apart, and only agents cross versions.

use std::path::PathBuf;

use bytes::Bytes;
use piko_test_support::client::send;
use piko_test_support::eventually;
use piko_test_support::line::Line;
use piko_test_support::program::{Node, agent};
use piko_test_support::service::Service;

use crate::piko;
use crate::tunnels::lines::{echoes, session};

#[tokio::test]
async fn last_release_interoperates_with_the_current_build() {
    let Some(last) = std::env::var_os("PIKO_LAST_RELEASE").map(PathBuf::from) else {
        piko_test_support::skip("PIKO_LAST_RELEASE is not set; `make versions` builds a release and sets it");
        return;
    };
    let old = Node::start(&last, &[], &[]);
    old.ready().await;
    let joins = std::env::var_os("PIKO_LAST_RELEASE_JOINS").is_none_or(|value| value != "false");
    let join = if joins { vec![old.gossip] } else { Vec::new() };
    let new = Node::start(piko(), &join, &[]);
    new.ready().await;
    if joins {
        for node in [&old, &new] {
            eventually("both nodes know each other", || async {
                (node.statuses().await == ["active", "active"]).then_some(())
            })
            .await;
        }
    }
    let service = Service::start("one").await;
    let behind = |name: &str| format!("{name}/{}", service.addr);
    // Each agent connects to a node of the other version.
    let _new_agent = agent(piko(), old.upstream, &behind("new"), &[]);
    let _old_agent = agent(&last, new.upstream, &behind("old"), &[]);
    for (node, local) in [(&old, "new"), (&new, "old")] {
        for endpoint in ["new", "old"].into_iter().filter(|endpoint| joins || *endpoint == local) {
            node.routes(endpoint, 200).await;
            let body = Bytes::from(vec![b'x'; 300_000]);
            let response =
                send(node.proxy, "POST", "/", &[("x-piko-endpoint", endpoint)], body.clone()).await;
            let seen: serde_json::Value = serde_json::from_slice(&response.unwrap().body).unwrap();
            assert_eq!(seen["body"].as_str().map(str::len), Some(body.len()), "{endpoint}");
        }
    }

    // An attempt to resume at the earlier node costs nothing.
    let line = Line::new(1 << 20);
    let balancer = tokio::sync::watch::Sender::new(new.upstream);
    let addr = line.to_current(balancer.subscribe()).await;
    let _resuming = agent(piko(), addr, &behind("app"), &["--connect.tunnels=1"]);
    new.routes("app", 200).await;
    let mut session = session(&new).await;
    balancer.send_replace(old.upstream);
    line.cut();
    old.upstreams(2).await;
    balancer.send_replace(new.upstream);
    assert!(echoes(&mut session).await);
}
