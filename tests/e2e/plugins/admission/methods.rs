//! Plugins as methods of `any_of`, through two nodes.

use std::path::Path;

use piko_test_support::client::HttpResponse;
use serde_json::{Value, json};

use super::retries::logged;
use super::site::{Event, PASSWORD, Party, Site};
use crate::tokens::{KEY, bearer};

const ALLOW_ADA: &str = r#"allow {"sub": "ada", "email": "ada@example.com", "groups": ["ops"]}"#;

fn authenticator(name: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/authenticator.wasm");
    json!({ "name": name, "path": path, "config": { "name": name }, "timeout": "5s" })
}

fn api_key(endpoints: &[&str]) -> Value {
    let keys =
        json!([{ "key": "k1", "tenant": "one" }, { "key": "k2", "tenant": "two", "endpoints": ["a"] }]);
    json!({ "name": "keys", "path": "builtin:api-key", "endpoints": endpoints, "config": { "keys": keys }, "timeout": "5s" })
}

fn method(name: &str) -> Value {
    json!({ "plugin": { "name": name } })
}

fn any_of(methods: &[Value]) -> Value {
    json!({ "access": { "any_of": methods } })
}

fn password(site: &Site) -> Value {
    site.basic_auth()["any_of"][0].clone()
}

/// Sends a request for `a` to the node without agents, and returns what the service has got, if anything.
async fn send(site: &Site, path: &str, headers: &[(&str, &str)]) -> (HttpResponse, Option<Event>) {
    let headers = [&[("x-piko-endpoint", "a")], headers].concat();
    let (response, events) = site.send(1, ("GET", path), &headers, b"").await;
    (response, events.into_iter().rfind(|event| event.party == Party::Service))
}

async fn status(site: &Site, headers: &[(&str, &str)]) -> u16 {
    send(site, "/", headers).await.0.status
}

#[tokio::test]
async fn a_plugin_names_the_user_to_the_service_and_the_log() {
    let site = Site::start().await;
    let rule =
        json!({ "plugin": { "name": "auth", "claims": { "groups": ["ops"] }, "copy_headers": ["x-role"] } });
    let endpoints = json!({ "a": any_of(&[rule, password(&site)]) });
    site.configure_with(json!({ "endpoints": endpoints }), &["a"], &[authenticator("auth")]).await;

    let script =
        format!("set-header x-role; remove-header x-auth; set-state note; set-log-field via; {ALLOW_ADA}");
    let headers = [("x-auth", script.as_str()), ("x-role", "forged"), ("x-p0", "copy-state note")];
    let service = send(&site, "/named", &headers).await.1.unwrap();
    let names = ["x-piko-auth-method", "x-piko-auth-user", "x-piko-auth-email", "x-piko-auth-groups"];
    assert_eq!(names.map(|name| service.header(name)), ["plugin", "ada", "ada@example.com", "ops"]);
    assert_eq!(["x-role", "x-auth", "note"].map(|name| service.header(name)), ["auth", "", "auth"]);
    let line = logged(&site, "/named").await;
    assert_eq!([&line["user"], &line["plugin_fields"]], ["ada", "via=auth"]);

    // Its edits apply only if it admits the request, but `copy_headers` go in any case.
    for result in ["skip Key", "deny 401", r#"allow {"sub": "eve"}"#, "fail"] {
        let script = format!("set-header x-role; set-header x-other; {result}");
        let headers = [("x-auth", script.as_str()), ("x-role", "forged"), ("authorization", PASSWORD)];
        let service = send(&site, "/", &headers).await.1.unwrap();
        let seen = ["x-piko-auth-user", "x-role", "x-other"].map(|name| service.header(name));
        assert_eq!(seen, ["alice", "", ""], "{result}");
    }
}

#[tokio::test]
async fn each_result_has_its_response() {
    let site = Site::start().await;
    let rule = json!({ "plugin": { "name": "auth", "claims": { "groups": ["ops"] } } });
    let endpoints = json!({ "a": any_of(&[password(&site), rule]) });
    site.configure_with(json!({ "endpoints": endpoints }), &[], &[authenticator("auth")]).await;

    let (skipped, _) = send(&site, "/", &[("x-auth", "skip Key realm=\"a\"")]).await;
    let challenges = Vec::from_iter(skipped.headers.get_all("www-authenticate"));
    assert_eq!((skipped.status, challenges.len()), (401, 2));
    assert_eq!(challenges[1], "Key realm=\"a\"");
    let (denied, _) =
        send(&site, "/denied", &[("x-auth", "set-log-field why; deny 402"), ("x-tag", "denied")]).await;
    assert_eq!((denied.status, denied.text().as_str()), (402, "auth"));
    let line = logged(&site, "/denied").await;
    assert_eq!([&line["plugin"], &line["plugin_fields"]], ["auth", "why=auth"]);
    site.nodes[1].program.line_with("auth completed denied: 402").await;
    assert_eq!(status(&site, &[("x-auth", r#"allow {"sub": "eve"}"#)]).await, 403);
    let subjects = [json!(""), json!(7), json!(" a"), json!("a\nb"), json!("a".repeat(1025))];
    let invalid_subjects = subjects.map(|subject| format!("allow {}", json!({ "sub": subject })));
    for invalid in ["fail", "deny 200", "allow []", "allow {}"]
        .into_iter()
        .chain(invalid_subjects.iter().map(String::as_str))
    {
        let (response, service) = send(&site, "/", &[("x-auth", invalid)]).await;
        assert_eq!((response.status, response.header("x-piko-error")), (503, "plugin_failed"), "{invalid}");
        assert!(service.is_none());
    }
}

#[tokio::test]
async fn the_hook_sees_the_clients_request_without_other_credentials() {
    let site = Site::start().await;
    let endpoints = json!({
        "a": { "routes": [{ "path": "/api", "endpoint": "b", "strip_prefix": true }] },
        // The password's method is in a more specific entry, which is evaluated later.
        "b*": any_of(&[method("auth")]),
        "b": any_of(&[password(&site)]),
    });
    site.configure_with(json!({ "endpoints": endpoints }), &["a"], &[authenticator("auth")]).await;
    let describe = async |path: &str, more: &[(&str, &str)]| {
        let (response, _) = send(&site, path, &[&[("x-auth", "describe")], more].concat()).await;
        serde_json::from_slice::<Value>(&response.body).unwrap()
    };

    let seen = describe("/api/x?y=1", &[("authorization", PASSWORD), ("x-piko-auth-user", "forged")]).await;
    assert_eq!(seen["target"], "/api/x?y=1");
    assert_eq!([&seen["headers"]["authorization"], &seen["headers"]["x-piko-auth-user"]], [&Value::Null; 2]);
    assert_eq!(seen["edits"], json!(["forbidden"; 6].to_vec()));
    let rerouted = [
        ("x-p0", "set-header x-own router; set-endpoint b"),
        ("x-own", "client"),
        ("authorization", "Key 1"),
    ];
    let seen = describe("/", &rerouted).await;
    assert_eq!([&seen["headers"]["x-own"], &seen["headers"]["authorization"]], ["client", "Key 1"]);
}

#[tokio::test]
async fn the_hook_is_asked_again_after_a_reroute() {
    let site = Site::start().await;
    let endpoints = json!({ "*": any_of(&[method("auth")]) });
    site.configure_with(json!({ "endpoints": endpoints }), &["a"], &[authenticator("auth")]).await;
    let script = format!("deny-at c; remove-header x-auth; {ALLOW_ADA}");
    for (router, expected) in [("set-endpoint b", 200), ("append-path x", 200), ("set-endpoint c", 403)] {
        assert_eq!(status(&site, &[("x-auth", &script), ("x-p0", router)]).await, expected, "{router}");
    }
    let falls_back = [("x-auth", script.as_str()), ("x-p0", "set-fallbacks c,d"), ("x-fail", "a")];
    let service = send(&site, "/", &falls_back).await.1.unwrap();
    assert_eq!([service.endpoint.as_str(), service.header("x-auth")], ["d", ""]);
}

#[tokio::test]
async fn a_request_hook_follows_the_first_success_of_its_plugin() {
    let site = Site::start().await;
    let endpoints = json!({ "b": any_of(&[method("auth")]) });
    site.configure_with(json!({ "endpoints": endpoints }), &["a"], &[authenticator("auth")]).await;
    let denies_later = format!("set-state deny-later; {ALLOW_ADA}");
    let router = ("x-p0", "set-endpoint b");
    assert_eq!(status(&site, &[("x-auth", ALLOW_ADA), router]).await, 200);
    assert_eq!(status(&site, &[("x-auth", &denies_later), router]).await, 409);
    for (script, served_by) in [(ALLOW_ADA, "b"), (&denies_later, "a")] {
        let falls_back = [("x-auth", script), ("x-p0", "set-fallbacks b"), ("x-fail", "a")];
        assert_eq!(send(&site, "/", &falls_back).await.1.unwrap().endpoint, served_by);
    }
}

#[tokio::test]
async fn a_see_other_outranks_the_refusals_and_failures_of_other_methods() {
    let site = Site::start().await;
    let endpoints = json!({ "a": any_of(&[method("one"), method("two")]) });
    let plugins = [authenticator("one"), authenticator("two")];
    site.configure_with(json!({ "endpoints": endpoints }), &[], &plugins).await;
    for (one, two, expected) in [
        ("deny 401", "deny 303", 303),
        ("fail", "deny 303", 303),
        ("deny 401", "deny 302", 401),
        ("fail", "deny 302", 503),
    ] {
        assert_eq!(status(&site, &[("x-one", one), ("x-two", two)]).await, expected, "{one}, {two}");
    }
}

#[tokio::test]
async fn a_bearer_value_for_a_built_in_plugin_reaches_no_service() {
    let site = Site::start().await;
    let mut keys = api_key(&["a", "b"]);
    keys["config"]["header"] = json!("authorization");
    let introspect = json!({
        "name": "keys", "path": "builtin:introspect", "endpoints": ["a"], "config": { "forward_token": false },
        "backends": { "idp": { "endpoint": "absent" } },
    });
    let endpoints = json!({ "a": any_of(&[json!({ "ips": ["127.0.0.1"] }), method("keys")]) });
    for plugin in [introspect, keys] {
        site.configure_with(json!({ "endpoints": endpoints }), &["a"], &[plugin]).await;
        for (sent, expected) in [("Bearer k1", ""), (PASSWORD, PASSWORD)] {
            let service = send(&site, "/", &[("authorization", sent)]).await.1.unwrap();
            assert_eq!(service.header("authorization"), expected);
        }
    }
    assert_eq!(status(&site, &[("authorization", "Bearer k1"), ("x-p0", "set-endpoint b")]).await, 200);
}

#[tokio::test]
async fn a_cookie_that_a_later_plugin_removes_stays_removed() {
    let site = Site::start().await;
    let endpoints = json!({ "a": any_of(&[method("auth")]) });
    site.configure_with(json!({ "endpoints": endpoints }), &["a"], &[authenticator("auth")]).await;
    let script = format!("set-header cookie; {ALLOW_ADA}");
    let service =
        send(&site, "/", &[("x-auth", &script), ("x-p0", "remove-header cookie; append-path x")]).await.1;
    assert_eq!(service.unwrap().header("cookie"), "");
}

#[tokio::test]
async fn claims_grant_no_endpoint() {
    let site = Site::start().await;
    let proxy =
        json!({ "auth": { "hmac_secret_key": KEY }, "endpoints": { "a": any_of(&[method("auth")]) } });
    site.configure_with(proxy, &["a"], &[authenticator("auth")]).await;
    let script = r#"allow {"sub": "ada", "piko": {"endpoints": ["b"], "tenants": ["acme"]}}"#;
    assert_eq!(status(&site, &[("x-auth", script)]).await, 200);
    assert_eq!(status(&site, &[("x-auth", script), ("x-p0", "set-endpoint b")]).await, 401);
    let token = bearer(json!({ "piko": { "endpoints": ["b"] } }));
    assert_eq!(
        status(&site, &[("x-auth", script), ("x-p0", "set-endpoint b"), ("authorization", &token)]).await,
        200
    );
}

#[tokio::test]
async fn a_limit_counts_by_method_and_user() {
    let site = Site::start().await;
    let mut entry = any_of(&[method("one"), method("two"), password(&site)]);
    entry["rate_limit"] = json!({ "requests": 1, "per": "1h", "by": "identity" });
    let plugins = [authenticator("one"), authenticator("two")];
    site.configure_with(json!({ "endpoints": { "a": entry } }), &[], &plugins).await;
    let alice = r#"allow {"sub": "alice"}"#;
    let clients = [("x-one", alice), ("x-one", ALLOW_ADA), ("x-two", alice), ("authorization", PASSWORD)];
    for expected in [200, 429] {
        for client in clients {
            assert_eq!(status(&site, &[client]).await, expected, "{client:?}");
        }
    }
}

#[tokio::test]
async fn api_key_is_an_alternative_only_where_it_is_named() {
    let site = Site::start().await;
    let mut entry = any_of(&[password(&site), method("keys")]);
    entry["routes"] = json!([{ "path": "/open", "public": true }, { "path": "/b", "endpoint": "b" }]);
    site.configure_with(json!({ "endpoints": { "a": entry } }), &["a"], &[api_key(&["a", "b"])]).await;
    let forged = ("x-tenant", "forged");
    let alice = ("authorization", PASSWORD);
    let seen = async |path: &str, headers: &[(&str, &str)]| {
        let (response, service) = send(&site, path, headers).await;
        let Some(service) = service else { return response.status.to_string() };
        ["x-piko-auth-user", "x-tenant", "x-api-key"].map(|name| service.header(name)).join(",")
    };

    assert_eq!(seen("/", &[("x-api-key", "k1"), forged]).await, "one,one,");
    assert_eq!(seen("/", &[alice, forged]).await, "alice,,");
    assert_eq!(seen("/", &[alice, ("x-api-key", "k1")]).await, "alice,,");
    assert_eq!(seen("/open", &[forged, ("x-api-key", "k1")]).await, ",,");
    assert_eq!(seen("/", &[("x-api-key", "wrong")]).await, "401");
    assert_eq!(seen("/", &[]).await, "401");
    for (path, router) in [("/b", "allow"), ("/", "set-endpoint b")] {
        let router = ("x-p0", router);
        assert_eq!(seen(path, &[alice, router]).await, "401", "{router:?}");
        assert_eq!(seen(path, &[("x-api-key", "k1"), forged, router]).await, "one,one,", "{router:?}");
        assert_eq!(seen(path, &[alice, ("x-api-key", "k1"), router]).await, "alice,one,", "{router:?}");
        assert_eq!(seen(path, &[("x-api-key", "k2"), router]).await, "403", "{router:?}");
    }
}

#[tokio::test]
async fn a_challenge_is_sent_once() {
    let site = Site::start().await;
    let entry = any_of(&[json!({ "token": {} }), method("keys")]);
    let proxy = json!({ "auth": { "hmac_secret_key": KEY }, "endpoints": { "a": entry } });
    site.configure_with(proxy, &[], &[api_key(&["a"])]).await;
    let (response, _) = send(&site, "/", &[]).await;
    assert_eq!(Vec::from_iter(response.headers.get_all("www-authenticate")), ["Bearer"]);
}

#[tokio::test]
async fn a_dry_run_does_not_lift_api_key() {
    let site = Site::start().await;
    let entry = json!({ "access": { "any_of": [method("keys")], "enforce": false } });
    site.configure_with(json!({ "endpoints": { "a": entry } }), &[], &[api_key(&["a"])]).await;
    assert_eq!(status(&site, &[]).await, 401);
    assert_eq!(status(&site, &[("x-api-key", "k1")]).await, 200);
}

#[tokio::test]
async fn only_a_plugin_with_the_grant_reads_the_token() {
    let site = Site::start().await;
    let mut reader = site.actor("reader", "a");
    reader["token"] = json!(true);
    reader["on_error"] = json!("allow");
    site.configure_with(json!({ "auth": { "hmac_secret_key": KEY } }), &["a"], &[reader]).await;
    let header = bearer(json!({ "piko": { "endpoints": ["a", "b"] } }));
    let token = header.trim_start_matches("Bearer ");
    let authorization = ("authorization", header.as_str());

    let copies = [authorization, ("x-reader", "copy-token x-own"), ("x-p0", "copy-token x-other")];
    let service = send(&site, "/", &copies).await.1.unwrap();
    assert_eq!(["x-own", "x-other", "authorization"].map(|name| service.header(name)), [token, "none", ""]);
    let falls_back = [authorization, ("x-reader", "copy-token x-own; set-fallbacks b"), ("x-fail", "a")];
    for headers in [&falls_back[..], &[authorization, ("x-reader", "copy-token x-own; fail-with-token")]] {
        assert!(!send(&site, "/", headers).await.1.unwrap().has(token), "{headers:?}");
    }
    send(&site, "/leak", &[authorization, ("x-reader", "leak-token")]).await;
    assert_eq!(logged(&site, "/leak").await["plugin_fields"], "token=********");
    for line in ["reader logs ********", "fails with ********"] {
        site.nodes[1].program.line_with(line).await;
    }
    assert!(!site.nodes[1].program.log().contains(token));
}
