//! A token that does not permit an endpoint on the request's way, and the user that a token names.

use serde_json::{Value, json};

use super::retries::logged;
use super::site::{Event, Party, Site};
use crate::tokens::{KEY, bearer};

async fn site(endpoints: Value, plugins: &[&str]) -> Site {
    let site = Site::start().await;
    let tenants = json!({ "acme": { "domains": ["acme.test"] }, "other": { "domains": ["other.test"] } });
    let proxy = json!({ "auth": { "hmac_secret_key": KEY }, "tenants": tenants, "endpoints": endpoints });
    site.configure(proxy, plugins).await;
    site
}

fn token(endpoints: &[&str]) -> String {
    bearer(json!({ "sub": "alice", "piko": { "endpoints": endpoints } }))
}

/// Sends a request for `a`, with a token for the `permitted` endpoints.
async fn send(site: &Site, permitted: &[&str], path: &str, script: &[(&str, &str)]) -> (u16, Vec<Event>) {
    let token = token(permitted);
    let headers = [&[("x-piko-endpoint", "a"), ("authorization", token.as_str())], script].concat();
    let (response, events) = site.send(1, ("GET", path), &headers, b"").await;
    (response.status, events)
}

fn service(events: &[Event]) -> &Event {
    events.iter().rfind(|event| event.party == Party::Service).unwrap()
}

#[tokio::test]
async fn a_router_does_not_lift_the_token_check() {
    let everyone = json!({ "any_of": [{ "ips": ["0.0.0.0/0"] }] });
    let endpoints = json!({
        "a": { "access": everyone, "routes": [{ "path": "/api", "endpoint": "b" }] },
        "c": { "internal": true },
        "d": { "access": everyone },
    });
    let site = site(endpoints, &["*"]).await;
    for target in ["c", "d"] {
        let script = format!("set-endpoint {target}");
        let router = [("x-p0", script.as_str())];
        assert_eq!(send(&site, &["other"], "/api", &router).await.0, 403, "{target}");
        assert_eq!(send(&site, &[target], "/api", &router).await.0, 200, "{target}");
        assert_eq!(
            send(&site, &["other"], "/", &router).await.0,
            200,
            "the site is open, and leads to {target}"
        );
    }
    assert_eq!(send(&site, &["b"], "/api", &[("x-p0", "set-endpoint c")]).await.0, 403);
}

#[tokio::test]
async fn a_public_route_to_another_endpoint_does_not_open_its_own_service() {
    let office = json!({ "any_of": [{ "ips": ["10.8.0.0/16"] }] });
    let endpoints = json!({
        "a": { "access": office, "routes": [{ "path": "/hooks", "endpoint": "b", "public": true }] },
        "c": { "routes": [{ "path": "/hooks", "endpoint": "a" }] },
    });
    let site = site(endpoints, &["b"]).await;
    assert_eq!(send(&site, &["b", "c"], "/hooks", &[]).await.0, 200);
    let (status, events) = send(&site, &["b", "c"], "/hooks", &[("x-p0", "set-endpoint c")]).await;
    assert_eq!(status, 403);
    assert!(events.iter().all(|event| event.party != Party::Service));
}

#[tokio::test]
async fn an_endpoint_that_the_token_does_not_permit_adds_and_spends_nothing() {
    let limit = json!({ "requests": 1, "per": "1h", "by": "endpoint" });
    let policy = json!({ "rate_limit": limit, "headers": { "request": { "set": { "x-role": "of-a" } } } });
    let site = site(json!({ "a": policy }), &["a", "a", "a"]).await;
    let script = [
        ("x-p0", "set-header x-before of-a; append-path ?key=of-a"),
        ("x-p1", "set-endpoint b; set-header x-router for-b"),
        ("x-p2", "set-header x-after of-a"),
        ("x-role", "forged"),
        ("x-before", "forged"),
    ];
    let names = [":path", "x-role", "x-before", "x-after", "x-router"];
    for _ in 0..2 {
        let (status, events) = send(&site, &["b"], "/", &script).await;
        assert_eq!(status, 200);
        assert_eq!(names.map(|name| service(&events).header(name)), ["/", "", "", "", "for-b"]);
    }
    let (_, events) = send(&site, &["a", "b"], "/", &script).await;
    assert_eq!(
        names.map(|name| service(&events).header(name)),
        ["/?key=of-a", "of-a", "of-a", "of-a", "for-b"]
    );
    assert_eq!(send(&site, &["a", "b"], "/", &script).await.0, 429);
}

#[tokio::test]
async fn an_endpoint_that_the_token_does_not_permit_still_removes_headers() {
    let site = site(json!({ "a": { "headers": { "request": { "remove": ["referer"] } } } }), &["a"]).await;
    let (status, events) =
        send(&site, &["b"], "/", &[("x-p0", "set-endpoint b"), ("referer", "/private")]).await;
    assert_eq!((status, service(&events).header("referer")), (200, ""));
}

#[tokio::test]
async fn a_public_path_does_not_give_its_endpoints_keys_to_the_clients_own_service() {
    let headers = json!({ "request": { "set": { "x-api-key": "of-a", "x-site": "a" } } });
    let policy = json!({ "headers": headers, "routes": [{ "path": "/health", "public": true }] });
    let site = site(json!({ "a": policy, "c": { "internal": true } }), &["a", "*"]).await;
    let names = ["x-api-key", "x-token", "x-site"];
    for (permitted, target, expected) in [
        (&["b"][..], "set-endpoint b", ["", "", "a"]),
        (&["a", "b"], "set-endpoint b", ["of-a", "of-a", "a"]),
        (&["b"], "set-endpoint c", ["of-a", "of-a", "a"]),
    ] {
        let script = [("x-p0", "set-header x-token of-a"), ("x-p1", target)];
        let (_, events) = send(&site, permitted, "/health", &script).await;
        assert_eq!(names.map(|name| service(&events).header(name)), expected, "{permitted:?}, {target}");
    }
}

#[tokio::test]
async fn a_tenants_keys_do_not_follow_a_router_to_another_tenant() {
    let policy = json!({ "headers": { "request": { "set": { "x-site": "acme" } } } });
    let token = bearer(json!({ "piko": { "endpoints": ["a"], "tenants": ["acme", "other"] } }));
    let script = [("x-p0", "set-header x-token of-acme"), ("x-p1", "set-endpoint other/a")];
    let headers = [&[("host", "a.acme.test"), ("authorization", token.as_str())], &script[..]].concat();
    for endpoints in [json!({}), json!({ "acme/a": policy })] {
        let site = site(endpoints, &["acme/*", "acme/*", "other/*"]).await;
        let (_, events) = site.send(1, ("GET", "/"), &headers, b"").await;
        let last = events.last().unwrap();
        assert_eq!(last.endpoint, "other/a");
        assert_eq!(last.header("x-token"), "");
    }
}

#[tokio::test]
async fn another_tenants_token_reaches_no_request_hook() {
    let limit = json!({ "rate_limit": { "requests": 1, "per": "1h", "by": "endpoint" } });
    for endpoints in [json!({}), json!({ "acme/a": limit })] {
        let site = site(endpoints, &["acme/*"]).await;
        let stranger = token(&["a"]);
        let headers = [("host", "a.acme.test"), ("authorization", stranger.as_str())];
        let (response, events) = site.send(1, ("GET", "/"), &headers, b"").await;
        assert_eq!((response.status, events.len()), (403, 0));

        let own = bearer(json!({ "piko": { "endpoints": ["a"], "tenant": "acme" } }));
        let headers = [("host", "a.acme.test"), ("authorization", own.as_str())];
        assert_eq!(site.send(1, ("GET", "/"), &headers, b"").await.0.status, 200);
    }
}

#[tokio::test]
async fn a_token_names_its_subject_only_where_it_has_admitted_the_request() {
    let public = json!({ "a": { "routes": [{ "path": "/open", "public": true }] } });
    for (endpoints, path, expected) in [
        (json!({}), "/", ["token", "alice"]),
        (public.clone(), "/", ["token", "alice"]),
        (public, "/open", ["", ""]),
    ] {
        let site = site(endpoints, &[]).await;
        let (_, events) = send(&site, &["a"], path, &[("x-piko-auth-user", "forged"), ("x-fail", "a")]).await;
        let seen = ["x-piko-auth-method", "x-piko-auth-user"].map(|name| service(&events).header(name));
        assert_eq!(seen, expected, "{path}");
        let line = logged(&site, r#""status":503"#).await;
        assert_eq!(line["user"].as_str().unwrap_or_default(), expected[1], "{path}");
    }
}

#[tokio::test]
async fn a_subject_that_a_service_would_take_for_another_is_not_named() {
    let site = site(json!({}), &[]).await;
    let token = bearer(json!({ "sub": " admin", "piko": { "endpoints": ["a"] } }));
    let headers = [("x-piko-endpoint", "a"), ("authorization", token.as_str())];
    let (_, events) = site.send(1, ("GET", "/"), &headers, b"").await;
    let seen = ["x-piko-auth-method", "x-piko-auth-user"].map(|name| service(&events).header(name));
    assert_eq!(seen, ["token", ""]);
}
