//! Containers, as the engine lists them, to listeners.

use serde_json::{Value, json};

use super::containers::listing;
use crate::config::AgentConfig;
use crate::discovery::Listing;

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
    listing(serde_json::from_value(json!(containers)).unwrap(), network)
}

/// The addresses of the endpoint `shop` with further labels, or the problem.
fn shop(labels: Value, more: Value) -> Result<String, String> {
    let mut all = json!({"piko.endpoint": "shop", "com.docker.compose.project": "app"});
    all.as_object_mut().unwrap().extend(labels.as_object().unwrap().clone());
    let listing = list(&[container(1, all, more), container(2, Value::Null, json!({"Ports": null}))], "");
    match (&listing.listeners[..], &listing.problems[..]) {
        ([], []) => Ok(String::new()),
        ([found], []) => found.resolve(&AgentConfig::default()).map(|listener| listener.shown_addr()),
        ([], [problem]) if problem.origin == "container c1" => Err(problem.reason.clone()),
        _ => panic!("{listing:?}"),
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
    assert_eq!(shop(json!({"piko.protocol": "udp"}), ports("udp")).unwrap(), "tcp://10.0.0.1:53");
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
        assert_eq!(shop(json!({}), more).unwrap(), "");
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
    assert_eq!((listing.listeners.len(), listing.problems[0].origin.as_str()), (1, "container c2"));
}
