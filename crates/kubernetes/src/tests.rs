//! Objects to listeners, claims and reports.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use piko_agent::Public;
use piko_agent::config::AgentConfig;
use piko_agent::discovery::Outcome;
use serde_json::{Value, json};

use crate::claims::{Claims, MAX_NAMESPACE_LISTENERS, MAX_SIZE};
use crate::plan::{Cluster, Plan, plan};
use crate::report::reports;

/// `id` is `NAMESPACE/NAME`.
fn object(kind: &str, id: &str, annotations: Value, spec: Value) -> Value {
    let (namespace, name) = id.split_once('/').unwrap();
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": name, "annotations": annotations}, "spec": spec})
}

fn balancer(id: &str, annotations: Value, ports: Value) -> Value {
    let spec =
        json!({"type": "LoadBalancer", "loadBalancerClass": "piko", "clusterIP": "10.0.0.1", "ports": ports});
    object("Service", id, annotations, spec)
}

fn web(id: &str, hosts: &str) -> Value {
    balancer(id, json!({"piko/hosts": hosts}), json!([{"port": 80}]))
}

/// Each path leads to port `http` of a Service in [`translate`].
fn ingress(id: &str, annotations: Value, host: &str, paths: &[(&str, &str)]) -> Value {
    let path = |(path, service): &(&str, &str)| json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": service, "port": {"name": "http"}}}});
    let rules = json!([{"host": host, "http": {"paths": paths.iter().map(path).collect::<Vec<_>>()}}]);
    object("Ingress", id, annotations, json!({"ingressClassName": "piko", "rules": rules}))
}

/// The objects are listed oldest first.
fn translate(objects: &[Value]) -> Plan {
    let backend = |id, ip| {
        object("Service", id, json!({}), json!({"clusterIP": ip, "ports": [{"name": "http", "port": 81}]}))
    };
    let backends =
        [backend("a/one", "10.0.1.1"), backend("a/two", "10.0.1.2"), backend("a/headless", "None")];
    let mut services = Vec::new();
    let mut ingresses = Vec::new();
    for (age, mut object) in objects.iter().cloned().chain(backends).enumerate() {
        object["metadata"]["creationTimestamp"] = format!("2026-01-01T00:00:{age:02}Z").into();
        match object["kind"] == "Service" {
            true => services.insert(0, Arc::new(serde_json::from_value(object).unwrap())),
            false => ingresses.insert(0, Arc::new(serde_json::from_value(object).unwrap())),
        }
    }
    plan(Cluster { class: "piko".into(), services, ingresses, ..Cluster::default() })
}

/// One line for each served listener, then one for each problem.
fn describe(plan: &Plan) -> Vec<String> {
    let listing = plan.listing();
    let listeners = listing.listeners.iter().filter(|found| found.closed.is_none()).map(|found| {
        let listener = found.resolve(&AgentConfig::default()).unwrap();
        let paths = found.paths.iter().map(|rule| {
            format!("{}={}", rule.path, rule.backend.as_ref().map_or("none", |to| to.config.addr.as_str()))
        });
        let mut words = vec![listener.endpoint.to_string()];
        words.extend(listener.hosts.iter().chain(&listener.allow_ips).cloned().chain(paths));
        words.extend(found.paths.is_empty().then(|| listener.shown_addr()));
        words.extend(listener.remote_port.map(|port| format!("public={port}")));
        words.join(" ")
    });
    listeners
        .chain(listing.problems.iter().map(|problem| format!("{}: {}", problem.origin, problem.reason)))
        .collect()
}

fn lines(objects: &[Value]) -> Vec<String> {
    describe(&translate(objects))
}

/// Assigns claims, and stores them as the controller does.
fn assign(held: &mut Claims, objects: &[Value]) -> Vec<String> {
    let mut plan = translate(objects);
    let data = Some(held.assign(&mut plan, MAX_SIZE, "full").to_data());
    *held = Claims::read(&ConfigMap { data, ..ConfigMap::default() });
    assert_eq!(
        held.assign(&mut translate(objects), MAX_SIZE, "full"),
        *held,
        "another replica would write again"
    );
    describe(&plan)
}

#[test]
fn service_gets_ports_or_hosts() {
    let ports = json!([{"name": "a", "port": 53}, {"name": "b", "port": 53, "protocol": "UDP"}, {"name": "c", "port": 80}]);
    let with = |annotations| lines(&[balancer("a/s", annotations, ports.clone())]);
    assert_eq!(
        with(json!({"piko/port": "53"})),
        ["tcp-53.s.a tcp://10.0.0.1:53 public=53", "udp-53.s.a udp://10.0.0.1:53 public=53"]
    );
    assert_eq!(with(json!({"piko/remote_port": "auto"}))[2], "tcp-80.s.a tcp://10.0.0.1:80 public=0");
    assert_eq!(with(json!({"piko/port": "c", "piko/hosts": "a.test"})), ["s.a a.test http://10.0.0.1"]);
    let passthrough =
        json!({"piko/port": "c", "piko/hosts": "a.test", "piko/protocol": "tcp", "piko/endpoint": "e"});
    assert_eq!(with(passthrough), ["e a.test tcp://10.0.0.1:80"]);
    for (annotations, expected) in [
        (json!({"piko/hosts": "a.test"}), "piko/port: must select one"),
        (json!({"piko/port": "d"}), "piko/port: is not"),
        (json!({"piko/port": "b", "piko/protocol": "http"}), "port 53 is udp"),
        (json!({"piko/port": "c", "piko/endpoint": "s.b"}), "piko/endpoint: "),
        (json!({"piko/port": "c", "piko/hosts": "bücher.test"}), "piko/hosts: "),
        (json!({"piko/allow-ips": "10.0.0.1"}), "unknown key \"piko/allow-ips\""),
        (json!({"piko.allow_ips": "10.0.0.1"}), "unknown key"),
        (json!({"piko/addr": "10.9.9.9:22"}), "unknown key"),
    ] {
        let found = with(annotations);
        assert!(found.len() == 1 && found[0].starts_with(&format!("Service a/s: {expected}")), "{found:?}");
    }
}

#[test]
fn source_ranges_are_enforced_and_other_classes_ignored() {
    let mut service = web("a/s", "a.test");
    service["spec"]["loadBalancerSourceRanges"] = json!([" 192.0.2.0/24"]);
    assert_eq!(lines(&[service.clone()]), ["s.a a.test 192.0.2.0/24 http://10.0.0.1"]);
    service["spec"]["loadBalancerClass"] = Value::Null;
    let mut ingress =
        ingress("a/i", json!({"kubernetes.io/ingress.class": "piko"}), "a.test", &[("/", "one")]);
    ingress["spec"]["ingressClassName"] = "nginx".into();
    assert_eq!(lines(&[service, ingress]), [""; 0]);
}

#[test]
fn ingresses_of_a_namespace_share_a_host() {
    let first =
        ingress("a/z", json!({}), "*.a.test", &[("/", "one"), ("/gone", "gone"), ("/db", "headless")]);
    let second = ingress("a/y", json!({}), "*.a.test", &[("/api/", "two"), ("/", "two")]);
    assert_eq!(
        lines(&[first, second]),
        [
            "_.a.test.a *.a.test =10.0.1.1:81 /gone=none /db=headless.a.svc:81 /api=10.0.1.2:81",
            "Ingress a/z: Service gone: does not exist",
            "Ingress a/z: Service headless: has no ready pods",
            "Ingress a/y: the path / belongs to Ingress a/z",
        ]
    );
}

#[test]
fn path_of_a_refused_ingress_is_not_served_by_another() {
    let open = ingress("a/open", json!({}), "a.test", &[("/", "one")]);
    let admin = |annotations| ingress("a/admin", annotations, "a.test", &[("/admin", "one")]);
    let expected = "a.test.a a.test =10.0.1.1:81 /admin=none";
    assert_eq!(lines(&[open.clone(), admin(json!({"piko/logins": "staff"}))])[0], expected);
    for invalid in
        [json!({"piko/alow_ips": "10.0.0.1"}), json!({"piko/allow_ips": "ten"}), json!({"piko/hosts": "b"})]
    {
        assert_eq!(lines(&[admin(invalid), open.clone()])[0], "a.test.a a.test /admin=none =10.0.1.1:81");
    }
}

#[test]
fn unusual_ingresses_are_served_or_explained() {
    let backend = json!({"service": {"name": "one", "port": {"number": 81}}});
    let resource = json!({"resource": {"kind": "Bucket", "name": "b"}});
    let no_path = json!({"paths": [{"pathType": "ImplementationSpecific", "backend": backend}]});
    for (mut spec, expected) in [
        (json!({"defaultBackend": backend}), "i.a =10.0.1.1:81"),
        (json!({"defaultBackend": backend, "rules": [{"host": "a.test"}]}), "a.test.a a.test =10.0.1.1:81"),
        (json!({"rules": [{"http": no_path}]}), "i.a =10.0.1.1:81"),
        (
            json!({"rules": [{"host": "a.test"}]}),
            "Ingress a/i: a rule has no paths, and there is no defaultBackend",
        ),
        (json!({"defaultBackend": resource}), "Ingress a/i: a backend is not a Service"),
    ] {
        spec["ingressClassName"] = "piko".into();
        assert_eq!(lines(&[object("Ingress", "a/i", json!({}), spec)]), [expected]);
    }
    let elsewhere = ingress("b/i", json!({}), "a.test", &[("/", "one")]);
    assert_eq!(lines(&[elsewhere]), ["Ingress b/i: Service one: does not exist"]);
    let long = ingress("a/i", json!({}), &format!("{}test", "label.".repeat(40)), &[("/", "one")]);
    assert_eq!(translate(&[long]).listeners[0].found.config.endpoint_id.len(), 26);
}

#[test]
fn older_object_cannot_be_edited_to_take_a_host() {
    let mut held = Claims::default();
    let owner = web("a/s", "a.test");
    assign(&mut held, &[web("b/s", "b.test"), owner.clone()]);
    let thief = web("b/s", "b.test,A.test.");
    let refused = "Service b/s: host a.test belongs to the namespace a";
    assert_eq!(assign(&mut held, &[thief.clone(), owner.clone()]), ["s.a a.test http://10.0.0.1", refused]);
    let mut mistyped = owner;
    mistyped["metadata"]["annotations"] = json!({"piko/host": "a.test"});
    assert_eq!(assign(&mut held, &[thief.clone(), mistyped])[0], refused);
    assert_eq!(assign(&mut held, &[thief]), ["s.b b.test A.test. http://10.0.0.1"]);
}

#[test]
fn wildcards_ports_and_endpoints_are_claimed_too() {
    let port = |id| balancer(id, json!({}), json!([{"port": 5432}]));
    let named = |id, name| {
        balancer(id, json!({"piko/endpoint": name, "piko/protocol": "http"}), json!([{"port": 80}]))
    };
    for (first, second, expected) in [
        (
            web("a/s", "*.a.test"),
            web("b/s", "x.y.a.test"),
            "Service b/s: host *.a.test belongs to the namespace a",
        ),
        (web("a/s", "*.a.test"), web("a/t", "x.a.test"), "t.a x.a.test http://10.0.0.1"),
        (web("a/s", "x.a.test"), web("b/s", "*.a.test"), "s.b *.a.test http://10.0.0.1"),
        (port("a/s"), port("b/s"), "Service b/s: TCP port 5432 belongs to the namespace a"),
        (named("a/s", "shop"), named("b/s", "Shop"), "Service b/s: endpoint shop belongs to the namespace a"),
    ] {
        assert_eq!(assign(&mut Claims::default(), &[first, second])[1], expected);
    }
}

#[test]
fn full_record_keeps_its_claims() {
    let mut held = Claims::default();
    let objects = [web("b/s", "b.test"), web("a/s", "a.test")];
    assign(&mut held, &objects[1..]);
    let mut plan = translate(&objects);
    held.assign(&mut plan, 0, "full");
    assert_eq!(describe(&plan), ["s.a a.test http://10.0.0.1", "Service b/s: full"]);
}

#[test]
fn invalid_service_claims_only_valid_names() {
    let mut held = Claims::default();
    let found = assign(&mut held, &[web("b/s", "b.test,x a/s\nhost c.test")]);
    assert!(found[0].starts_with("Service b/s: hosts[1]: "), "{found:?}");
    assert_eq!(held.to_data()["claims"], "host b.test b/s\nhost c.test b/s\n");
}

#[test]
fn one_namespace_cannot_crowd_out_the_others() {
    for (domain, expected) in [
        ("test".into(), "exceeds the limit of 2500 listeners"),
        ("label.".repeat(30) + "test", "exceed 250 kB"),
    ] {
        let mut greedy = ingress("a/i", json!({}), "", &[("/", "one")]);
        let http = greedy["spec"]["rules"][0]["http"].take();
        let rule = |n| json!({"host": format!("{n}.{domain}"), "http": http});
        greedy["spec"]["rules"] = (0..=MAX_NAMESPACE_LISTENERS).map(rule).collect();
        let mut plan = translate(&[greedy, web("b/s", "b.test")]);
        Claims::default().assign(&mut plan, MAX_SIZE, "full");
        let listing = plan.listing();
        assert_eq!(
            listing.listeners.iter().rfind(|found| found.closed.is_none()).unwrap().origin,
            "Service b/s"
        );
        assert!(listing.problems[0].reason.ends_with(expected), "{:?}", listing.problems[0]);
    }
}

#[test]
fn status_follows_the_nodes() {
    let plan = translate(&[balancer("a/s", json!({}), json!([{"port": 1}, {"port": 2, "protocol": "UDP"}]))]);
    let granted = Outcome::Published(Public { address: Some("node:15000".into()), ..Public::default() });
    let refused = Outcome::Refused("taken".into());
    let report =
        |outcomes: [&Outcome; 2]| reports(&plan, &outcomes.map(Outcome::clone), "192.0.2.1").remove(0);
    let partly = report([&refused, &granted]);
    let entry = json!({"ip": "192.0.2.1", "ipMode": "Proxy", "ports": [{"port": 15000, "protocol": "UDP"}]});
    assert_eq!((partly.status, partly.warnings), (Some(json!([entry])), ["taken".to_owned()].into()));
    assert_eq!(report([&refused, &refused]).status, Some(Value::Null));
    assert_eq!(report([&granted, &Outcome::Pending]).status, None);
}
