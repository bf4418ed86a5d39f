//! Tunnels whose connection breaks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use piko_test_support::client::{get, send};
use piko_test_support::line::Line;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::{Service, pattern};
use piko_test_support::{eventually, within};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

use super::lines::{APP, QUICK, SUSPENDED, echoes, gauge, session};
use crate::piko;

/// Two nodes, and an agent that has connected to the first.
struct Site {
    line: Arc<Line>,
    nodes: Vec<Node>,
    /// Where the agent's next connection goes.
    balancer: watch::Sender<SocketAddr>,
    addr: SocketAddr,
    service: Service,
}

impl Site {
    async fn start(node_flags: &[&str], agent_flags: &[&str]) -> (Site, Program) {
        let (site, agent) = Site::idle(node_flags, agent_flags).await;
        site.nodes[1].routes("app", 200).await;
        (site, agent)
    }

    /// The tunnel has carried no request.
    async fn idle(node_flags: &[&str], agent_flags: &[&str]) -> (Site, Program) {
        let site = Site::without_agent(node_flags).await;
        let agent = site.agent(agent_flags);
        agent.line_with("endpoint published").await;
        (site, agent)
    }

    async fn without_agent(node_flags: &[&str]) -> Site {
        let line = Line::new(400_000);
        let nodes = cluster(piko(), 2, node_flags).await;
        let balancer = watch::Sender::new(nodes[0].upstream);
        let addr = line.to_current(balancer.subscribe()).await;
        Site { line, nodes, balancer, addr, service: Service::start("one").await }
    }

    fn agent(&self, flags: &[&str]) -> Program {
        agent(
            piko(),
            self.addr,
            &format!("app/{}", self.service.addr),
            &[flags, &["--connect.tunnels=1"]].concat(),
        )
    }

    fn cut_to(&self, node: usize) {
        self.balancer.send_replace(self.nodes[node].upstream);
        self.line.cut();
    }

    async fn cut_to_listener(&self) -> TcpListener {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.balancer.send_replace(listener.local_addr().unwrap());
        self.line.cut();
        listener
    }

    async fn has_served(&self, count: usize) {
        eventually("the requests arrive", || async { (self.service.served() >= count).then_some(()) }).await;
    }
}

type Head = Lines<BufReader<TcpStream>>;

/// Accepts the next request that has a line with `prefix` in its head. Those before it stay open in `others`.
async fn accept_with_line(listener: &TcpListener, prefix: &str, others: &mut Vec<Head>) -> Head {
    loop {
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
            if line.starts_with(prefix) {
                return lines;
            }
        }
        others.push(lines);
    }
}

async fn streams_outlive_cuts(flags: &[&str]) {
    let (site, _agent) = Site::start(&[], flags).await;
    let mut session = session(&site.nodes[0]).await;
    let body = pattern(2_000_000).try_collect::<Vec<_>>().await.unwrap().concat();
    let served = site.service.served();
    let cuts = async {
        site.has_served(served + 2).await;
        eventually("a transfer moves to a lane", || async {
            (site.nodes[0].metric("piko_upstream_lanes").await >= 1.0).then_some(())
        })
        .await;
        for node in [1, 0, 1] {
            site.cut_to(node);
            assert!(echoes(&mut session).await);
        }
    };
    let (download, upload, ()) = tokio::join!(
        get(site.nodes[1].proxy, "/bytes/2000000", &APP),
        send(site.nodes[0].proxy, "POST", "/upload", &APP, body.clone().into()),
        cuts
    );
    assert!(download.unwrap().body == body);
    assert!(upload.unwrap().text().contains(&hex::encode(Sha256::digest(&body))));
    assert_eq!(site.service.served(), served + 2, "no request ran twice");
    // The relayed tunnel only finishes its streams.
    drop(session);
    gauge(&site.nodes[0], "piko_upstream_tunnels", 0.0).await;
    site.nodes[0].routes("app", 200).await;
}

#[tokio::test]
async fn streams_outlive_cuts_through_either_node() {
    streams_outlive_cuts(&[]).await;
}

#[tokio::test]
async fn streams_outlive_cuts_over_websocket() {
    streams_outlive_cuts(&["--connect.transport=websocket"]).await;
}

#[tokio::test]
async fn a_session_outlives_a_connection_that_goes_silent() {
    let (site, _agent) = Site::start(&[], &QUICK).await;
    let mut session = session(&site.nodes[1]).await;
    site.line.interrupt_open();
    assert!(echoes(&mut session).await);
}

#[tokio::test]
async fn either_end_turns_resumption_off() {
    const OFF: &[&str] = &["--tunnel.resume=false"];
    for (node_flags, agent_flags) in [(OFF, &[][..]), (&[][..], OFF)] {
        let (site, _agent) = Site::start(node_flags, agent_flags).await;
        let mut session = session(&site.nodes[0]).await;
        site.cut_to(0);
        assert!(!echoes(&mut session).await);
        site.nodes[0].routes("app", 200).await;
    }
}

#[tokio::test]
async fn a_killed_agents_download_fails() {
    let (site, mut agent) = Site::start(&QUICK, &[]).await;
    let served = site.service.served();
    let kill = async {
        site.has_served(served + 1).await;
        agent.kill();
    };
    let (download, ()) = tokio::join!(get(site.nodes[0].proxy, "/bytes/100000000", &APP), kill);
    assert!(!download.is_ok_and(|response| response.status == 200));
    eventually("the node names its own reason", || async {
        site.nodes[0].program.log().contains("connection lost, and not resumed").then_some(())
    })
    .await;
    gauge(&site.nodes[0], "piko_upstream_tunnels", 0.0).await;
}

#[tokio::test]
async fn an_agent_gives_up_the_tunnel_of_a_killed_node() {
    let (mut site, agent) = Site::start(&[], &QUICK).await;
    let _session = session(&site.nodes[0]).await;
    site.balancer.send_replace(site.nodes[1].upstream);
    site.nodes[0].program.kill();
    site.nodes[1].routes("app", 200).await;
    eventually("the agent gives up", || async { agent.log().contains("cannot be resumed").then_some(()) })
        .await;
}

#[tokio::test]
async fn an_idle_tunnel_of_a_killed_node_is_not_retried() {
    let (mut site, agent) = Site::idle(&[], &[]).await;
    site.balancer.send_replace(site.nodes[1].upstream);
    site.nodes[0].program.kill();
    eventually("the agent gives up", || async { agent.log().contains("cannot be resumed").then_some(()) })
        .await;
    site.nodes[1].routes("app", 200).await;
    // The attempt, the new tunnel, and at most the hedge that a new tunnel prompts.
    let handshakes = site.nodes[1].metric("piko_upstream_handshakes_total").await;
    assert!(handshakes <= 3.0, "{handshakes} handshakes");
}

/// Closes the tunnel's connection, and counts the hedges that an overloaded node gets until the first attempt times out.
async fn count_hedges(site: &Site) -> usize {
    let overloaded = site.cut_to_listener().await;
    let mut dials = Vec::new();
    let mut next_attempt = async || accept_with_line(&overloaded, "x-piko-resume:", &mut dials).await;
    let mut first = next_attempt().await;
    let mut hedges = Vec::new();
    tokio::select! {
        biased;
        () = async { while let Ok(Some(_)) = first.next_line().await {} } => {}
        () = async { loop { hedges.push(next_attempt().await) } } => {}
    }
    hedges.len()
}

#[tokio::test]
async fn an_idle_tunnel_that_was_closed_is_not_hedged() {
    let (site, _agent) = Site::idle(&[], &[]).await;
    assert_eq!(count_hedges(&site).await, 0);
}

/// Runs `fault` while the line holds back a response that the agent has finished, which must then arrive.
async fn response_in_transit_outlives<T>(
    node_flags: &[&str],
    agent_flags: &[&str],
    fault: impl AsyncFnOnce(&Site, &Program) -> T,
) {
    let site = Site::without_agent(node_flags).await;
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("app/{}", service.local_addr().unwrap());
    let agent = agent(piko(), site.addr, &endpoint, &[agent_flags, &["--connect.tunnels=1"]].concat());
    agent.line_with("endpoint published").await;
    let fault = async {
        let mut request = accept_with_line(&service, "GET /", &mut Vec::new()).await;
        site.line.interrupt_open();
        let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 4\r\n\r\ndone";
        request.get_mut().write_all(response).await.unwrap();
        while let Ok(Some(_)) = request.next_line().await {}
        // A retry must not hide the loss.
        drop(service);
        // Lets the line read the response. With unread bytes, a cut is a reset instead of an end of file.
        sleep(Duration::from_millis(300)).await;
        fault(&site, &agent).await
    };
    let (response, _guard) = tokio::join!(get(site.nodes[0].proxy, "/", &APP), within("the fault", fault));
    assert_eq!(response.unwrap().text(), "done");
}

#[tokio::test]
async fn a_response_in_transit_outlives_an_attempt_that_hangs() {
    // With this interval, the node gives up before the attempt times out.
    response_in_transit_outlives(&["--tunnel.ping-interval=4s"], &[], async |site, _| {
        let hanging = site.cut_to_listener().await;
        // The attempt to resume, and the dial for a new tunnel.
        let dials = [hanging.accept().await, hanging.accept().await];
        site.balancer.send_replace(site.nodes[0].upstream);
        dials
    })
    .await;
}

#[tokio::test]
async fn a_response_in_transit_outlives_a_connection_that_goes_silent() {
    // The node gives up before the PING of an idle agent is due.
    let node_flags = [QUICK[0], QUICK[1], "--tunnel.session-timeout=14s"];
    response_in_transit_outlives(&node_flags, &["--tunnel.ping-interval=24s", QUICK[1]], async |_, _| ())
        .await;
}

#[tokio::test]
async fn a_response_in_transit_outlives_a_cut_while_the_agent_drains() {
    response_in_transit_outlives(&[], &[], async |site, agent| {
        agent.signal("TERM");
        eventually("the agent drains", || async { agent.log().contains("shutting down").then_some(()) })
            .await;
        site.line.cut();
    })
    .await;
}

#[tokio::test]
async fn a_tunnel_with_a_session_is_hedged_repeatedly() {
    let (site, _agent) = Site::start(&[], &[]).await;
    let _session = session(&site.nodes[0]).await;
    assert!(count_hedges(&site).await > 1);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_restart_ends_a_silent_tunnel_and_a_replica_does_not() {
    let (site, mut first) = Site::start(&[QUICK[0], QUICK[1], "--tunnel.session-timeout=1h"], &[]).await;
    let mut session = session(&site.nodes[0]).await;
    site.balancer.send_replace(site.nodes[1].upstream);
    let _replica = site.agent(&[]);
    gauge(&site.nodes[1], "piko_upstream_tunnels", 1.0).await;
    first.signal("STOP");
    gauge(&site.nodes[0], SUSPENDED, 1.0).await;
    site.nodes[0].routes("app", 200).await;
    first.signal("CONT");
    assert!(echoes(&mut session).await);

    site.line.interrupt_open();
    first.kill();
    let _second = site.agent(&[]);
    assert!(!echoes(&mut session).await);
}
