//! Containers, as the engine lists them, to listeners.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::containers::Container;
use super::services::Services;
use crate::config::AgentConfig;
use crate::discovery::{Listing, dry_run};

/// A running container `cN` at 10.0.0.N that exposes port 80. `more` replaces its fields.
fn container(n: u8, labels: Value, more: Value) -> Value {
    let mut container = json!({
        "Id": format!("id{n}"), "Names": [format!("/c{n}")], "Created": n, "State": "running", "Status": "Up 1 second",
        "Labels": labels, "Ports": [{"PrivatePort": 80, "Type": "tcp"}, {"PrivatePort": 80, "Type": "tcp", "IP": "::"}],
        "HostConfig": {"NetworkMode": "default"},
        "NetworkSettings": {"Networks": {"bridge": {"IPAddress": format!("10.0.0.{n}")}}},
    });
    container.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    container
}

fn list(containers: &[Value], network: &str) -> Listing {
    Services::default().listing(&parse(containers), network, Instant::now())
}

fn parse(containers: &[Value]) -> Vec<Container> {
    serde_json::from_value(json!(containers)).unwrap()
}

/// The addresses of the endpoint `shop` with further labels, or the problem.
fn shop(labels: Value, more: Value) -> Result<String, String> {
    let mut all = json!({"piko.endpoint": "shop", "com.docker.compose.project": "app"});
    all.as_object_mut().unwrap().extend(labels.as_object().unwrap().clone());
    let listing = list(&[container(1, all, more), container(2, Value::Null, json!({"Ports": null}))], "");
    let Some(found) = listing.listeners.first() else { return Ok(String::new()) };
    match &found.closed {
        Some(closed) => Err(closed.to_string()),
        None => found.resolve(&AgentConfig::default()).map(|listener| listener.shown_addr()),
    }
}

#[test]
fn labels_are_listener_keys() {
    let labels = json!({
        "piko.endpoint": "shop", "piko.port": "3000", "piko.scheme": "https", "piko.tls.server_name": "shop",
        "piko.hosts": "a.test, b.test", "piko.allow_ips": "10.0.0.0/8", "piko.priority": "2", "piko.timeout": "5s",
        "piko.logins": r#"[{"name": "staff", "allow_emails": ["*@a.test"]}]"#, "piko.rewrite_responses": "true",
        "piko.basic_auth": "ada:a,b", "pikouli": "not ours",
    });
    let file = json!({
        "endpoint_id": "shop", "addr": "https://10.0.0.1:3000", "tls": {"server_name": "shop"},
        "hosts": ["a.test", "b.test"], "allow_ips": ["10.0.0.0/8"], "priority": 2, "timeout": "5s",
        "logins": [{"name": "staff", "allow_emails": ["*@a.test"]}], "rewrite_responses": true,
        "basic_auth": "ada:a,b",
    });
    let found = list(&[container(1, labels, json!({}))], "").listeners.remove(0);
    assert_eq!(found.config, serde_json::from_value(file).unwrap());
}

#[test]
fn bad_label_is_named_and_fails_closed() {
    for (name, value, expected) in [
        ("piko.alow_ips", "10.0.0.1", "unknown key \"piko.alow_ips\""),
        ("Piko.allow_ips", "10.0.0.1", "unknown key"),
        ("piko/allow_ips", "10.0.0.1", "unknown key"),
        ("piko_allow_ips", "10.0.0.1", "unknown key"),
        ("caddy.import", "authelia", "caddy.import: has no effect here"),
        ("piko.addr", "10.0.0.9:22", "unknown key"),
        ("piko.destinations", "*:*", "unknown key"),
        ("piko.routes", "[]", "unknown key"),
        ("piko.tls.key", "key.pem", "unknown key"),
        ("piko.scheme", "file", "piko.scheme: "),
        ("piko.allow_ips", " ", "piko.allow_ips: is empty"),
        ("piko.allow_ips", "10.0.0.1,", "allow_ips[1]: "),
        ("piko.logins", "[]", "piko.logins: is empty"),
        ("piko.hosts", "a.test,,b.test", "hosts[1]: "),
        ("piko.port", "abc", "piko.port: "),
        ("piko.rewrite_responses", "\"true\"", "piko.rewrite_responses: "),
        ("piko.endpoint", "\"shop\"", "endpoint: "),
        ("piko.basic_auth", "ada:hunter2${HOME}", "piko.basic_auth: "),
        ("piko.basic_auth: ada:hunter2", "", "unknown key \"piko.basic_auth:\""),
        ("piko.basic_auth", "hunter2", "basic_auth: must be USER:PASSWORD"),
    ] {
        let reason = shop(json!({name: value}), json!({})).unwrap_err();
        assert!(reason.contains(expected) && !reason.contains("hunter2"), "{name}: {reason}");
    }
}

#[test]
fn port_defaults_to_the_only_exposed_one() {
    let ports = |second: &str| json!({"Ports": [{"PrivatePort": 81, "Type": "tcp"}, {"PrivatePort": 53, "Type": second}]});
    assert_eq!(shop(json!({}), json!({})).unwrap(), "http://10.0.0.1");
    assert_eq!(shop(json!({"piko.protocol": "udp"}), ports("udp")).unwrap(), "udp://10.0.0.1:53");
    assert_eq!(shop(json!({"piko.port": "8080"}), ports("tcp")).unwrap(), "http://10.0.0.1:8080");
    assert!(shop(json!({}), ports("tcp")).unwrap_err().contains("exposes 2 tcp ports"));
}

#[test]
fn network_is_never_guessed() {
    let two = json!({"NetworkSettings": {"Networks": {
        "app_db": {"IPAddress": "10.1.0.1"}, "app_web": {"IPAddress": "", "GlobalIPv6Address": "fd00::1"},
    }}});
    assert!(shop(json!({}), two.clone()).unwrap_err().ends_with("app_db, app_web"));
    for name in ["web", "app_web"] {
        assert_eq!(shop(json!({"piko.network": name}), two.clone()).unwrap(), "http://[fd00::1]");
    }
    let by_default = list(&[container(1, json!({"piko.endpoint": "shop"}), two)], "app_db");
    assert_eq!(by_default.listeners[0].config.addr, "10.1.0.1:80");
    let mode = |mode: &str| json!({"HostConfig": {"NetworkMode": mode}, "NetworkSettings": {"Networks": {}}});
    assert_eq!(shop(json!({}), mode("container:id2")).unwrap(), "http://10.0.0.2");
    assert!(shop(json!({}), mode("host")).unwrap_err().contains("network mode host"));
}

#[test]
fn only_a_running_and_healthy_service_is_published() {
    for more in [
        json!({"State": "paused"}),
        json!({"State": "restarting"}),
        json!({"Status": "Up 1 second (health: starting)"}),
        json!({"Status": "Up 1 minute (unhealthy)"}),
    ] {
        assert!(shop(json!({}), more).is_err());
    }
    assert_eq!(shop(json!({"com.docker.compose.oneoff": "True"}), json!({})).unwrap(), "");
    assert_eq!(shop(json!({}), json!({"Status": "Up 1 minute (healthy)"})).unwrap(), "http://10.0.0.1");
}

#[test]
fn replicas_need_the_same_labels() {
    let guarded = json!({"piko.endpoint": "shop", "piko.allow_ips": "10.0.0.0/8"});
    let all = [(3, &guarded), (2, &json!({"piko.endpoint": "shop"})), (1, &guarded)];
    let listing = list(&all.map(|(n, labels)| container(n, labels.clone(), json!({}))), "");
    assert_eq!(
        listing.listeners[0].replicas,
        ["10.0.0.1:80", "10.0.0.3:80"].map(|addr| addr.parse().unwrap())
    );
    assert_eq!(dry_run(&AgentConfig::default(), &[listing]).0.len(), 1);
}

#[test]
fn name_stays_with_its_compose_service() {
    let member = |n, project: &str, key: &str, state: &str| {
        let labels = json!({
            "piko.endpoint": project, key: "a.test",
            "com.docker.compose.project": project, "com.docker.compose.service": "web",
        });
        container(n, labels, json!({"State": state}))
    };
    let mut services = Services::default();
    let start = Instant::now();
    services.listing(&parse(&[member(2, "live", "piko.hosts", "running")]), "", start);
    for (seconds, holder, expected) in [
        (0, Some(("piko.hosts", "running")), "live"),
        (1, Some(("piko.hosts", "paused")), ""),
        (2, Some(("piko.hots", "running")), ""),
        (3, Some(("piko.hosts", "exited")), ""),
        (100, Some(("piko.hosts", "exited")), ""),
        (101, None, ""),
        (102, Some(("piko.hosts", "running")), "live"),
        (103, None, ""),
        (133, None, "copy"),
    ] {
        let mut all = vec![member(1, "copy", "piko.hosts", "running")];
        all.extend(holder.map(|(key, state)| member(3, "live", key, state)));
        let listing = services.listing(&parse(&all), "", start + Duration::from_secs(seconds));
        let (served, _) = dry_run(&AgentConfig::default(), &[listing]);
        let served: String = served.iter().map(|(_, listener)| listener.endpoint.as_str()).collect();
        assert_eq!(served, expected, "at {seconds} s");
    }
}
