//! What a node reports to an agent about the other agents of its endpoint.

use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, cluster};

use crate::piko;
use crate::tokens::token_for;

fn agent(node: &Node, args: &str, variables: &[(&str, String)]) -> Program {
    let args = format!(
        "agent http {args} --inspect.disable --connect.tunnels=1 --connect.url=http://{}",
        node.upstream
    );
    Program::start_with(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>(), variables)
}

pub(crate) async fn logs(program: &Program, text: &str) {
    eventually(text, || async { program.log().contains(text).then_some(()) }).await;
}

#[tokio::test]
async fn a_guard_beside_an_open_agent_is_reported_on_any_node() {
    let nodes = cluster(piko(), 2, &[]).await;
    let _open = agent(&nodes[0], "app 1 --priority=255", &[]);
    nodes[0].upstreams(1).await;
    for node in &nodes {
        let guarded = agent(node, "app 1", &[("PIKO_BASIC_AUTH", "guest:open-sesame".into())]);
        logs(&guarded, "bypass this agent's guards").await;
        logs(&node.program, "the agents of this endpoint differ").await;
        assert!(!guarded.log().contains("endpoint_shared"), "the name was typed");
    }
}

#[tokio::test]
async fn a_guarded_agent_learns_of_an_open_one_that_joins_later() {
    let nodes = cluster(piko(), 2, &[]).await;
    let guarded = agent(&nodes[0], "app 1 --allow-ip=10.0.0.1", &[]);
    nodes[0].upstreams(1).await;
    // Outlasts the comparisons of a new listener.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    let _open = agent(&nodes[1], "app 2", &[]);
    logs(&guarded, "bypass this agent's guards").await;
}

#[tokio::test]
async fn a_name_from_the_token_is_reported_if_shared_and_equal_guards_are_not() {
    let nodes = cluster(piko(), 2, &[]).await;
    let token = [("PIKO_CONNECT_TOKEN", token_for(&["blog"]))];
    let _first = agent(&nodes[0], "1 --allow-ip=10.0.0.1 --allow-ip=::1", &token);
    nodes[0].upstreams(1).await;
    let second = agent(&nodes[1], "2 --allow-ip=::1/128 --allow-ip=10.0.0.1/32", &token);
    logs(&second, "the name came from the token").await;
    assert!(!second.log().contains("guards_differ"));
    logs(&agent(&nodes[1], "3 --allow-ip=10.0.0.2", &token), "with other guards").await;
}
