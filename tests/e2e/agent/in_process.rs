//! `Agent::in_process`, which release 0.3.0 made public.

use std::num::NonZero;

use piko_agent::Agent;
use piko_agent::config::AgentConfig;
use piko_telemetry::traces::Traces;
use piko_test_support::program::cluster;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::piko;

#[tokio::test]
async fn an_http_listener_connects_to_the_server_instead_of_its_address() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let mut config = AgentConfig { endpoints: vec!["app/1".into()], ..AgentConfig::default() };
    config.connect.url = format!("http://{}", node.upstream).parse().unwrap();
    let (server, mut connections) = mpsc::channel(1);
    let agent = Agent::in_process(config, NonZero::<usize>::MIN, &Traces::default(), server).unwrap();
    let serve = async {
        while let Some(connection) = connections.recv().await {
            let mut connection = BufReader::new(connection);
            let mut lines = (&mut connection).lines();
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            connection.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await.unwrap();
        }
    };
    tokio::select! {
        ended = agent.run(CancellationToken::new(), |_| {}) => panic!("the agent ended: {ended:?}"),
        () = serve => panic!("the agent dropped its queue"),
        _ = node.routes("app", 204) => {}
    }
}
