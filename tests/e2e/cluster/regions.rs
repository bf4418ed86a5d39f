//! A node and an agent in each of two regions, which are 40 ms apart.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use piko_test_support::client::get;
use piko_test_support::line::Line;
use piko_test_support::program::{Node, Program, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};

use crate::limits::load::Load;
use crate::piko;

struct Regions {
    near: Node,
    near_agent: Program,
    _far: (Node, Program),
    _services: [Service; 2],
}

impl Regions {
    /// `config` is for the near node, and `flags` are for its agent.
    async fn start(config: &str, flags: &[&str]) -> Regions {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), config).unwrap();
        let secret = "--cluster.secret=a-secret-of-this-test";
        let near = Node::start(piko(), &[], &[secret, "--config.path", file.path().to_str().unwrap()]);
        near.ready().await;
        let peer = free_addr();
        let line = Line::new(100_000_000).to(peer).await;
        let bind = format!("--cluster.peer.bind-addr={peer}");
        let far = Node::start(
            piko(),
            &[near.gossip],
            &[secret, &bind, &format!("--cluster.peer.advertise-addr={line}")],
        );
        far.ready().await;
        let services = [Service::start("near").await, Service::start("far").await];
        let far_agent = agent(piko(), far.upstream, &format!("my-endpoint/{}", services[1].addr), &[]);
        near.routes("my-endpoint", 200).await;
        let args = [
            "agent",
            "http",
            "my-endpoint",
            &services[0].addr.to_string(),
            &format!("--connect.url=http://{}", near.upstream),
        ];
        let near_agent =
            Program::start(piko(), &Vec::from_iter(args.iter().chain(flags).map(ToString::to_string)));
        near.upstreams(1).await;
        Regions { near, near_agent, _far: (far, far_agent), _services: services }
    }

    async fn responder(&self, millis: u32) -> String {
        let headers = [("x-piko-endpoint", "my-endpoint")];
        get(self.near.proxy, &format!("/slow/{millis}"), &headers).await.unwrap().text()
    }

    fn is_explained_as_far(&self) -> bool {
        let url = format!("--server.url=http://{}", self.near.admin);
        let explained = run(piko(), &["explain", &url, "my-endpoint", "--json"]);
        assert!(explained.status.success(), "{explained:?}");
        String::from_utf8_lossy(&explained.stdout).contains("\"far\"")
    }

    async fn assert_one_client_gets(&self, expected: &str) {
        for _ in 0..40 {
            assert_eq!(self.responder(0).await, expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_stay_near_until_the_agent_is_busy_or_stops() {
    let mut regions = Regions::start("{}", &[]).await;
    regions.assert_one_client_gets("near").await;
    assert!(regions.is_explained_as_far());

    eventually("a crowd spills over", || async {
        let responders = BTreeSet::from_iter(join_all((0..24).map(|_| regions.responder(1_000))).await);
        (responders.len() == 2).then_some(())
    })
    .await;

    let proxy = regions.near.proxy;
    let load = Load::start(2, move || proxy);
    load.more(20).await;
    regions.near_agent.signal("TERM");
    assert!(regions.near_agent.ended("the near agent exits").await.success());
    load.more(20).await;
    load.assert_nothing_failed().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn priority_comes_before_distance() {
    Regions::start("{}", &["--priority=1"]).await.assert_one_client_gets("far").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn affinity_comes_before_distance() {
    let regions = Regions::start("proxy: {endpoints: {my-endpoint: {affinity: {cookie: piko}}}}", &[]).await;
    eventually("a new visitor goes far", || async { (regions.responder(0).await == "far").then_some(()) })
        .await;
    assert!(!regions.is_explained_as_far());
}
