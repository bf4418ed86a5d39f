//! The inventory of agents, and `connect.token_command`.

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, cluster, run};
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::agent::destinations::config;
use crate::piko;
use crate::tokens::{KEY, sign};

async fn page(node: &Node, query: &str) -> Value {
    node.status(&format!("/status/cluster/agents?{query}")).await
}

fn names(page: &Value) -> Vec<&str> {
    page["agents"].as_array().unwrap().iter().map(|agent| agent["name"].as_str().unwrap_or("-")).collect()
}

#[tokio::test]
async fn agents_of_all_nodes_are_filtered_and_paged() {
    let mut nodes = cluster(piko(), 2, &[&format!("--upstream.auth.hmac-secret-key={KEY}")]).await;
    let service = Service::start("web").await;
    let all = ["B", "a", "a", "a-1", "a.1", "我的电脑 <b>"];
    let mut agents: Vec<_> = all
        .iter()
        .enumerate()
        .map(|(i, name)| {
            let mut claims = json!({"sub": format!("site-{i}"), "piko": {"endpoints": [format!("web{i}")]}});
            if i % 3 == 0 {
                claims["piko"]["tenant"] = "acme".into();
            }
            let token = sign(claims);
            let flags = [
                format!("--connect.name={name}"),
                format!("--connect.labels=odd={},rack={i}", i % 2),
                format!("--connect.token={token}"),
            ];
            agent(
                piko(),
                nodes[i % 2].upstream,
                &format!("web{i}/{}", service.addr),
                &[&flags[0], &flags[1], &flags[2], "--connect.tunnels=1"],
            )
        })
        .collect();
    for node in &nodes {
        node.upstreams(3).await;
    }
    for node in &nodes {
        let mut listed = Vec::new();
        let mut after = Some(String::new());
        while let Some(cursor) = after {
            let page = page(node, &format!("limit=2&after={cursor}")).await;
            listed.extend(names(&page).into_iter().map(str::to_owned));
            after = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!(listed, all);
        for (query, expected) in [
            ("tenant=acme", &["B", "a-1"][..]),
            ("subject=site-4", &["a.1"]),
            ("label=odd%3D1&label=rack", &["a", "a-1", all[5]]),
            ("name=a&version=0.0.0", &[]),
            ("find=web4", &["a.1"]),
            ("find=RACK%3D0", &["B"]),
        ] {
            assert_eq!(names(&page(node, query).await), expected, "{query}");
        }
        for query in ["tennant=acme", "tenant=", "subject=", "label=", "limit=0", "limit=1001", "after=x"] {
            assert_eq!(
                get(node.admin, &format!("/status/cluster/agents?{query}"), &[]).await.unwrap().status,
                400,
                "{query}"
            );
        }
    }
    let listed = run(piko(), &["agents", "--limit=5", &format!("--server.url=http://{}", nodes[0].admin)]);
    let table = String::from_utf8(listed.stdout).unwrap();
    let hint = String::from_utf8(listed.stderr).unwrap();
    assert!(
        table.lines().count() == 6
            && table.contains("odd=0 rack=4")
            && table.contains("acme/web3")
            && hint.contains("--after"),
        "{table}{hint}"
    );

    // Bytes count while the tunnel is open, and are in its last event.
    assert_eq!(
        get(nodes[0].proxy, "/bytes/1000000", &[("x-piko-endpoint", "web4")]).await.unwrap().body.len(),
        1_000_000
    );
    let row = page(&nodes[1], "name=a.1").await["agents"][0].take();
    let is_download = |of: &Value| (1_000_000..1_050_000).contains(&of["bytes_in"].as_u64().unwrap());
    assert!(is_download(&row) && row["platform"].as_str().unwrap().starts_with("linux/"), "{row}");
    agents[4].kill();
    let event = eventually("the event is published", || async {
        nodes[1].status("/status/events?type=agent.disconnected").await["events"]
            .get(0)
            .map(|event| event["data"].clone())
    })
    .await;
    for field in ["name", "labels", "subject", "tenant", "version", "platform", "agent_id", "connected_at"] {
        assert_eq!(event[field], row[field], "{field}");
    }
    assert!(is_download(&event), "{event}");

    let id = nodes[1].id().await;
    nodes[1].program.kill();
    let partial = page(&nodes[0], "").await;
    assert_eq!(partial["unresponsive"], json!([id]));
}

#[tokio::test]
async fn token_command_is_retried_and_run_again_before_the_token_expires() {
    let node = cluster(piko(), 1, &[&format!("--upstream.auth.hmac-secret-key={KEY}")]).await.remove(0);
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("token");
    let connect = json!({"url": format!("http://{}", node.upstream), "token_command": ["cat", path], "labels": {"rack": 12}});
    let file = config(&dir, "agent.yaml", &json!({"connect": connect, "endpoints": ["web/localhost:1"]}));
    let agent = Program::start(piko(), &["agent".into(), file]);
    eventually("the failure is logged", || async {
        agent.log().contains("connect.token_command").then_some(())
    })
    .await;

    let expiry = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 9;
    for mut claims in [json!({"sub": "first", "exp": expiry}), json!({"sub": "second"})] {
        claims["piko"] = json!({"endpoints": ["web"]});
        let token = sign(claims.clone());
        std::fs::write(dir.path().join("new"), &token).unwrap();
        std::fs::rename(dir.path().join("new"), &path).unwrap();
        let row = eventually("the tunnel has the token", || async {
            page(&node, "").await["agents"].get(0).filter(|row| row["subject"] == claims["sub"]).cloned()
        })
        .await;
        assert_eq!(row["labels"], json!({"rack": "12"}));
        assert_eq!(row["token_expires_at"], claims["exp"]);
        assert!(row["name"].is_string() && !agent.log().contains(&token));
    }
}

#[test]
fn an_invalid_label_is_named() {
    let dir = TempDir::new().unwrap();
    let file = config(&dir, "agent.yaml", &json!({"connect": {"labels": {"prod": true}}}));
    let message = String::from_utf8(run(piko(), &["agent", &file]).stderr).unwrap();
    assert!(message.contains(r#"the label "prod""#), "{message}");
}
