//! The admin port: health, readiness, metrics, status, forwarding to another node.

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Node, agent, cluster, run};
use piko_test_support::service::Service;
use serde_json::json;

use crate::piko;

#[tokio::test]
async fn admin_routes_return_expected_statuses() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    for (path, status) in [
        ("/health", 200),
        ("/ready", 200),
        ("/metrics", 200),
        ("/unknown", 404),
        ("/status/cluster/nodes", 200),
        ("/status/unknown/unknown", 404),
        ("/status/cluster/nodes/unknown", 404),
        ("/status/cluster/nodes/local", 200),
    ] {
        assert_eq!(get(node.admin, path, &[]).await.unwrap().status, status, "{path}");
    }
}

#[tokio::test]
async fn node_is_not_ready_until_it_joins() {
    let nobody = piko_test_support::free_addr();
    let node = Node::start(piko(), &[nobody], &[]);
    eventually("the admin port responds", || async { get(node.admin, "/health", &[]).await.ok() }).await;
    assert_eq!(get(node.admin, "/ready", &[]).await.unwrap().status, 503);
}

#[tokio::test]
async fn forward_queries_another_node() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[0].routes("my-endpoint", 200).await;
    let first = nodes[0].id().await;
    let second = nodes[1].id().await;

    let here = nodes[1].status("/status/proxy/endpoints").await;
    assert_eq!(here, json!({}), "no agent is connected to the second node");
    let there = nodes[1].status(&format!("/status/proxy/endpoints?forward={first}")).await;
    assert_eq!(there["my-endpoint"].as_array().map(Vec::len), Some(1), "{there}");
    let addr = there["my-endpoint"][0].as_str().unwrap();
    assert!(addr.starts_with("127.0.0.1:"), "{addr}");
    let unknown = get(nodes[1].admin, "/status/proxy/endpoints?forward=unknown", &[]).await.unwrap();
    assert_eq!(unknown.status, 404);
    for route in ["overview?", "endpoint?name=my-endpoint&"] {
        let whole = get(nodes[1].admin, &format!("/status/{route}forward={first}"), &[]).await.unwrap();
        assert!(whole.status == 200 && whole.text().contains("my-endpoint"), "{route}: {}", whole.text());
    }
    // Forwarding to the local node does not loop.
    let own = nodes[1].status(&format!("/status/cluster/nodes/local?forward={second}")).await;
    assert_eq!(own["id"], json!(second));
    // More queries than the other node serves at once.
    let path = format!("/metrics?forward={first}");
    for response in futures_util::future::join_all((0..64).map(|_| get(nodes[1].admin, &path, &[]))).await {
        assert_eq!(response.unwrap().status, 200);
    }
}

#[tokio::test]
async fn status_commands_support_every_output_format() {
    let nodes = cluster(piko(), 2, &[]).await;
    let url = format!("http://{}", nodes[0].admin);
    let id = nodes[0].id().await;
    let cli = |args: &[&str]| {
        let output = run(piko(), &[args, &["--server.url", &url]].concat());
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    // Peer links take a moment to propagate.
    eventually("both links are known", || async {
        (cli(&["status", "cluster", "nodes"]).matches("links:\n  - ").count() == 2).then_some(())
    })
    .await;
    let yaml = cli(&["status", "cluster", "nodes"]);
    assert!(yaml.starts_with("nodes:\n- id: "), "{yaml}");
    for key in ["status: active", "proxy_addr: ", "admin_addr: ", "endpoints: 0", "upstreams: 0"] {
        assert_eq!(yaml.matches(key).count(), 2, "{key} in {yaml}");
    }
    let nested = cli(&["server", "status", "cluster", "nodes"]);
    assert_eq!(nested, yaml, "both spellings");
    let json: serde_json::Value =
        serde_json::from_str(&cli(&["status", "cluster", "nodes", "-o", "json"])).unwrap();
    assert_eq!(json.as_array().map(Vec::len), Some(2));
    let table = cli(&["status", "cluster", "nodes", "--output", "table"]);
    assert!(table.starts_with("ID ") && table.lines().count() == 3, "{table}");
    assert!(cli(&["status", "cluster", "node", &id]).contains(&id));
    assert!(cli(&["status", "proxy", "endpoints", "--forward", &id]).contains("endpoints: {}"));

    let unknown = run(piko(), &["status", "cluster", "node", "nobody", "--server.url", &url]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("no such node"));
}

/// Lists the whole cluster in a table that fits the terminal. `--watch` repeats it.
#[tokio::test]
async fn status_endpoints_shows_all_nodes() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let first = nodes[0].id().await;
    let second = nodes[1].id().await;
    let url = format!("http://{}", nodes[0].admin);
    let list_endpoints = |more: &[&str]| {
        let args = [&["status", "endpoints", "--server.url", &url], more].concat();
        let output = std::process::Command::new(piko()).args(args).env("COLUMNS", "40").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(list_endpoints(&[]), "no endpoints are registered\n");
    let tunnels = "--connect.tunnels=1";
    let _here = agent(piko(), nodes[0].upstream, &format!("a/{}", service.addr), &[tunnels]);
    let _there = agent(piko(), nodes[1].upstream, &format!("b/{}", service.addr), &[tunnels]);
    eventually("both endpoints are known", || async {
        let rows: serde_json::Value = serde_json::from_str(&list_endpoints(&["-o", "json"])).unwrap();
        let row = |name, node: &String| json!({ "endpoint": name, "protocol": "http", "upstreams": 1, "nodes": [node] });
        (rows == json!([row("a", &first), row("b", &second)])).then_some(())
    })
    .await;
    let table = list_endpoints(&[]);
    assert!(table.starts_with("ENDPOINT  PROTOCOL  UPSTREAMS  NODES\na         http      1"), "{table}");
    assert!(table.lines().all(|line| line.len() <= 40) && !table.contains('\u{1b}'), "{table}");

    // `--watch` prints the table repeatedly.
    let args = ["status", "cluster", "nodes", "--watch=1", "--server.url", &url];
    let mut watch = std::process::Command::new(piko());
    let mut watch = watch.args(args).stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(watch.stdout.take().unwrap()));
    let heads = lines.by_ref().map(Result::unwrap).filter(|line| line.starts_with("ID ")).take(2).count();
    assert_eq!(heads, 2);
    watch.kill().unwrap();
    watch.wait().unwrap();
}

#[tokio::test]
async fn metrics_count_requests_and_errors() {
    let node = Node::start(piko(), &[], &[]);
    let service = Service::start("one").await;
    node.ready().await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let before = node.metric("piko_upstreams_upstream_requests_total").await;
    for _ in 0..5 {
        get(node.proxy, "/", &[("x-piko-endpoint", "my-endpoint")]).await.unwrap();
    }
    get(node.proxy, "/", &[]).await.unwrap();
    assert_eq!(node.metric("piko_upstreams_upstream_requests_total").await - before, 5.0);
    assert_eq!(node.metric("piko_upstreams_registered_endpoints").await, 1.0);
    assert_eq!(node.metric("piko_upstreams_connected_upstreams").await, 1.0);
    assert_eq!(node.metric("piko_proxy_errors_total{code=\"missing_endpoint\"}").await, 1.0);
    // The gauge drops only after the response is sent.
    eventually("nothing is in flight", || async {
        (node.metric("piko_proxy_requests_in_flight").await == 0.0).then_some(())
    })
    .await;
    let endpoint_metric = |what: &str| {
        let name = format!("piko_endpoint_{what}");
        let node = &node;
        async move { node.metric(&name).await }
    };
    let requests = endpoint_metric("requests_total{class=\"2xx\",endpoint=\"my-endpoint\"}").await;
    assert!(requests >= 5.0, "{requests}");
    assert!(endpoint_metric("bytes_total{direction=\"out\",endpoint=\"my-endpoint\"}").await > 5.0 * 50.0);
    assert_eq!(endpoint_metric("requests_in_flight{endpoint=\"my-endpoint\"}").await, 0.0);
    assert_eq!(endpoint_metric("request_latency_seconds_count{endpoint=\"my-endpoint\"}").await, requests);
    let open = node.metric("process_open_fds").await;
    let max = node.metric("process_max_fds").await;
    assert!(open > 10.0 && open < max, "{open} of {max}");
    let metrics = get(node.admin, "/metrics", &[]).await.unwrap().text();
    let id = node.id().await;
    let entries = format!("piko_gossip_entries{{deleted=\"false\",internal=\"false\",node_id=\"{id}\"}} 3");
    assert!(metrics.contains(&entries), "{metrics}");
}

/// Otherwise a client or agent could create unbounded time series by inventing endpoint names.
#[tokio::test]
async fn endpoint_metrics_are_bounded_and_skip_unknown_names() {
    let node = Node::start(piko(), &[], &["--metrics.max-endpoints=1"]);
    let service = Service::start("one").await;
    node.ready().await;
    for n in 0..20 {
        get(node.proxy, "/", &[("x-piko-endpoint", &format!("nobody-{n}"))]).await.unwrap();
    }
    let endpoints = format!("*.s3/{0},second/{0}", service.addr);
    let agent = agent(piko(), node.upstream, &endpoints, &[]);
    for name in ["one.s3", "two.s3", "second"] {
        node.routes(name, 200).await;
    }
    let successes = |name: &str| {
        let name = format!("piko_endpoint_requests_total{{class=\"2xx\",endpoint=\"{name}\"}}");
        let node = &node;
        async move { node.metric(&name).await }
    };
    eventually("both are counted", || async {
        (successes("*.s3").await >= 2.0 && successes("(other)").await >= 1.0).then_some(())
    })
    .await;
    let text = get(node.admin, "/metrics", &[]).await.unwrap().text();
    for name in ["nobody", "one.s3", "second"] {
        assert!(!text.contains(&format!("endpoint=\"{name}")), "{name} must have no time series");
    }
    drop(agent);
    // Failures for lack of an upstream still count against the endpoint.
    let failed = "piko_endpoint_requests_total{class=\"5xx\",endpoint=\"*.s3\"}";
    eventually("failures count against the endpoint", || async {
        get(node.proxy, "/", &[("x-piko-endpoint", "one.s3")]).await.ok()?;
        (node.metric(failed).await >= 1.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn agent_serves_its_own_metrics() {
    let node = Node::start(piko(), &[], &[]);
    let service = Service::start("one").await;
    node.ready().await;
    let own = piko_test_support::free_addr();
    let flags = ["--server.enabled".to_owned(), format!("--server.bind-addr={own}")];
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agent = agent(piko(), node.upstream, &endpoint, &[&flags[0], &flags[1]]);
    node.routes("my-endpoint", 200).await;
    let counted = "piko_agent_requests_total{endpoint=\"my-endpoint\",method=\"GET\",status=\"200\"} 1";
    // A request is counted after its response is sent.
    let text = eventually(counted, || async {
        Some(get(own, "/metrics", &[]).await.ok()?.text()).filter(|text| text.contains(counted))
    })
    .await;
    assert!(text.contains("piko_agent_connected 1"), "{text}");
    assert!(text.contains("\nprocess_open_fds ") && text.contains("\npiko_build_info{version="), "{text}");
    for (path, status) in [("/health", 200), ("/ready", 200), ("/other", 404)] {
        assert_eq!(get(own, path, &[]).await.unwrap().status, status, "{path}");
    }
    let second = run(piko(), &["agent", "--endpoints", &endpoint, &flags[0], &flags[1]]);
    assert_eq!(second.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&second.stderr).contains("server.bind_addr"));
}

/// Keeps a rollout from replacing a working agent with one whose token is invalid.
#[tokio::test]
async fn agent_without_a_tunnel_is_live_but_not_ready() {
    let nobody = piko_test_support::free_addr();
    let own = piko_test_support::free_addr();
    let bind = format!("--server.bind-addr={own}");
    let _agent = agent(piko(), nobody, "my-endpoint/1", &["--server.enabled", &bind]);
    let alive =
        eventually("the agent's port responds", || async { get(own, "/health", &[]).await.ok() }).await;
    assert_eq!((alive.status, get(own, "/ready", &[]).await.unwrap().status), (200, 503));
}

#[tokio::test]
async fn the_overview_keeps_an_endpoint_that_went_offline() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let mut gone = agent(piko(), node.upstream, "gone/1", &["--grace-period=100ms"]);
    node.upstreams(1).await;
    gone.signal("TERM");
    gone.ended("the agent exits").await;
    node.upstreams(0).await;
    let row = node.status("/status/overview").await["endpoints"][0].take();
    assert!(row["endpoint"] == "gone" && row["upstreams"] == 0, "{row}");
    node.routes("gone", 502).await;
    eventually("no_upstream names it", || async {
        (node.status("/status/overview").await["errors"][0]["endpoints"][0] == "gone").then_some(())
    })
    .await;
}

/// Behind a load balancer, the user cannot tell otherwise which node a list comes from.
#[tokio::test]
async fn lists_of_one_node_name_it_on_standard_error() {
    let nodes = cluster(piko(), 2, &[]).await;
    let first = nodes[0].id().await;
    let second = nodes[1].id().await;
    let url = format!("http://{}", nodes[0].admin);
    let cli = |args: &[&str]| run(piko(), &[args, &["--server.url", &url]].concat());
    let note = |args: &[&str]| String::from_utf8(cli(args).stderr).unwrap();

    for args in [&["tunnels"][..], &["status", "proxy", "endpoints"], &["status", "upstream", "agents"]] {
        let note = note(args);
        assert!(note.contains(&format!("only node {first};")), "{args:?}: {note}");
        assert!(note.contains("`piko status endpoints` or `piko agents`"), "{args:?}: {note}");
    }
    assert!(note(&["status", "plugins"]).contains(&format!("only node {first};")));
    eventually("a forwarded list names the node that it comes from", || async {
        note(&["tunnels", "--node", &second]).contains(&format!("only node {second};")).then_some(())
    })
    .await;
    assert_eq!(note(&["status", "endpoints"]), "");
    assert_eq!(cli(&["tunnels", "--json"]).stdout, b"[]\n");
    assert_eq!(cli(&["status", "proxy", "endpoints"]).stdout, b"endpoints: {}\n");
    assert_eq!(get(nodes[0].admin, "/health", &[]).await.unwrap().header("x-piko-node-id"), "");
}
