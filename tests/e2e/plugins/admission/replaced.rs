//! The client's headers that a guard has replaced or removed, in later attempts and later hooks.

use serde_json::json;

use super::retries::{A_FAILS, RETRY, logged, send, site};
use super::site::{PASSWORD, Party, Site, secret_of};

#[tokio::test]
async fn the_next_service_gets_no_header_that_the_guards_of_a_routers_target_have_replaced() {
    let site = Site::start().await;
    let edits = json!({ "request": { "set": { "x-role": "customer" }, "remove": ["x-debug"] } });
    let target = json!({ "access": site.forward_auth("c"), "headers": edits });
    site.configure(json!({ "endpoints": { "c": target } }), &["a", "a", "c", "b"]).await;
    let common = [
        ("x-piko-endpoint", "a"),
        ("x-p1", "set-endpoint c"),
        ("x-p2", "remove-header x-api-key; set-header x-tenant acme; set-header accept text/xml"),
        ("x-pass", "c"),
        ("x-fail", "c"),
    ];
    let names = ["x-tenant", "x-copied-c", "x-api-key", "x-role", "x-debug", "accept"];
    let seen = async |script: &[(&str, &str)]| {
        let headers = [&common[..], script, &names.map(|name| (name, "client"))].concat();
        let events = site.send(1, ("GET", "/"), &headers, b"").await.1;
        move |party: Party| {
            let last = events.iter().rfind(|event| event.party == party).unwrap();
            names.map(|name| last.header(name).to_owned())
        }
    };
    for script in [&RETRY[..], &[("x-p0", "set-fallbacks b")]] {
        let seen_by = seen(script).await;
        assert_eq!(seen_by(Party::Service), ["", "", "", "", "", "client"], "{script:?}");
        assert_eq!(seen_by(Party::Plugin("p3".into())), ["client"; 6], "as in a first attempt");
    }
    let own = seen(&[("x-p0", "allow | set-endpoint b; set-header x-tenant own"), RETRY[1]]).await;
    assert_eq!(own(Party::Service)[0], "own");
    // A retry at the same endpoint repeats the first attempt.
    let same = seen(&[RETRY[1]]).await;
    assert_eq!(same(Party::Plugin("p1".into())), ["client"; 6]);
    assert_eq!(same(Party::Service), ["acme", &secret_of("c"), "", "customer", "", "text/xml"]);
}

#[tokio::test]
async fn only_standard_headers_are_restored() {
    let names = ["origin", "x-request-id", "x-forwarded-proto", "range-owner", "x-forwarded-user"];
    let site = site(json!({ "a": { "headers": { "request": { "remove": names } } } }), &["*"]).await;
    let sent = names.map(|name| (name, "https"));
    let (response, events) = send(&site, "GET", &[&sent, &RETRY, &[A_FAILS]], b"").await;
    assert_eq!(names.map(|name| events[1].header(name)), ["https", "https", "https", "", ""]);
    assert_eq!(response.header("x-request-id"), "https");
}

#[tokio::test]
async fn the_key_of_a_skipped_fallback_stays_with_its_guard() {
    let site = site(json!({}), &["a", "b", "b"]).await;
    let scripts = [("x-p0", "set-fallbacks b,c"), ("x-p1", "remove-header x-api-key"), ("x-p2", "deny")];
    let (_, events) = send(&site, "GET", &[&scripts, &[("x-api-key", "k"), A_FAILS]], b"").await;
    assert_eq!((events[1].endpoint.as_str(), events[1].header("x-api-key")), ("c", ""));
}

#[tokio::test]
async fn a_replaced_password_reaches_only_an_agent_that_checks_it() {
    let edits = json!({ "headers": { "request": { "set": { "authorization": secret_of("a") } } } });
    let site = site(json!({ "a": edits }), &["*"]).await;
    let _agent = site.listen(("", Some("alice:wonderland"))).await;
    for (node, fallback) in [(0, "guarded"), (1, "guarded"), (0, "b"), (1, "b")] {
        let script = format!("set-fallbacks {fallback}");
        let headers = [("x-piko-endpoint", "a"), ("x-p0", &script), ("authorization", PASSWORD), A_FAILS];
        let (response, events) = site.send(node, ("GET", "/"), &headers, b"").await;
        assert_eq!((response.status, response.text()), (200, fallback.into()));
        assert!(!events.last().unwrap().has(PASSWORD), "{fallback} through node {node}");
    }
}

/// `p0` retries if its response hook sees `x-p0-retry`, which stands for a forged identity here.
#[tokio::test]
async fn response_hooks_do_not_see_a_replaced_header() {
    let site = Site::start().await;
    let mut access = site.forward_auth("d");
    access["any_of"][0]["forward_auth"]["copy_headers"] = json!([RETRY[1].0]);
    site.configure(json!({ "endpoints": { "d": { "access": access } } }), &["a", "a", "c"]).await;
    let common = [RETRY[1], ("x-p2", "remove-header x-p0-retry"), ("x-pass", "d"), ("x-fail", "b,c,d")];
    for (router, expected) in
        [("set-endpoint d", &["d"][..]), ("set-endpoint c; set-fallbacks b", &["c", "b"])]
    {
        let (_, events) = send(&site, "GET", &[&common, &[("x-p1", router)]], b"").await;
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.endpoint.as_str())), expected);
    }
}

#[tokio::test]
async fn the_policy_of_a_skipped_fallback_still_replaces_headers() {
    let site = Site::start().await;
    let policy =
        json!({ "access": site.forward_auth("b"), "headers": { "request": { "remove": ["x-key"] } } });
    site.configure(json!({ "endpoints": { "b": policy } }), &["a", "b"]).await;
    let scripts = [("x-p0", "set-fallbacks b,c"), ("x-p1", "deny"), ("x-pass", "b"), A_FAILS];
    let (_, events) =
        send(&site, "GET", &[&scripts, &[("x-key", "forged"), ("x-copied-b", "forged")]], b"").await;
    assert_eq!((events[1].endpoint.as_str(), events[1].has("forged")), ("c", false));
}

#[tokio::test]
async fn a_plugin_that_runs_again_must_set_a_replaced_header_to_pass_it_on() {
    let site = site(json!({}), &["*"]).await;
    let script = "set-header x-tenant acme; remove-header x-api-key; remove-header x-kept \
                  | set-endpoint b; set-header x-kept client";
    let names = ["x-tenant", "x-api-key", "x-kept"];
    let sent = names.map(|name| (name, "client"));
    let (_, events) = send(&site, "GET", &[&[("x-p0", script), RETRY[1], A_FAILS], &sent], b"").await;
    assert_eq!(names.map(|name| events[1].header(name)), ["", "", "client"]);
}

#[tokio::test]
async fn a_withheld_header_does_not_displace_the_identity_from_the_next_auth_service() {
    let site = Site::start().await;
    site.configure(json!({ "endpoints": { "b": { "access": site.forward_auth("b") } } }), &["a", "a"]).await;
    let common = [("x-p1", "set-header x-copied-b of-a"), ("x-copied-b", "client"), ("x-pass", "b"), A_FAILS];
    for script in [&RETRY[..], &[("x-p0", "set-fallbacks b")]] {
        let (_, events) = send(&site, "GET", &[&common, script], b"").await;
        assert_eq!(events[1].header("x-copied-b"), secret_of("b"), "{script:?}");
    }
}

#[tokio::test]
async fn a_fallback_gets_the_prefix_that_a_later_router_has_stripped() {
    let site = site(json!({}), &["a", "a"]).await;
    let router = ("x-p1", "set-endpoint c; set-header x-forwarded-prefix /api");
    let (_, events) =
        send(&site, "GET", &[&[("x-p0", "set-fallbacks b"), router, ("x-fail", "c")]], b"").await;
    assert_eq!((events[1].endpoint.as_str(), events[1].header("x-forwarded-prefix")), ("b", "/api"));
}

#[tokio::test]
async fn on_complete_does_not_see_a_replaced_header_after_a_denied_retry() {
    let site = Site::start().await;
    site.configure(json!({ "endpoints": { "b": { "access": site.forward_auth("b") } } }), &["a", "a", "a"])
        .await;
    // `p0` names the tag in the log, if it sees one.
    for (guarded, forged) in [("x-tag", "exact"), ("x.tag", "alias")] {
        let guard = format!("set-header {guarded} acme");
        let scripts = [("x-p1", RETRY[0].1), ("x-p1-retry", "with-body"), ("x-p2", &guard), A_FAILS];
        let (response, _) = send(&site, "GET", &[&scripts, &[("x-tag", forged)]], b"").await;
        assert_eq!(response.status, 403);
    }
    send(&site, "GET", &[&[("x-tag", "last")]], b"").await;
    logged(&site, "p0 completed last").await;
    let log = site.nodes[1].program.log();
    assert!(!log.contains("completed exact") && !log.contains("completed alias"), "{log}");
}

#[tokio::test]
async fn a_plugin_that_is_foreign_to_a_fallback_stays_so_when_it_retries() {
    let site = site(json!({}), &["a", "a"]).await;
    let scripts =
        [("x-p0", "set-fallbacks b"), ("x-p1", "set-header x-note for-a"), ("x-p1-retry", "with-body")];
    let (_, events) = send(&site, "GET", &[&scripts, &[("x-fail", "a,b")]], b"").await;
    let seen = Vec::from_iter(events.iter().map(|event| (event.endpoint.as_str(), event.header("x-note"))));
    assert_eq!(seen, [("a", "for-a"), ("b", ""), ("b", ""), ("b", ""), ("b", "")]);
}

#[tokio::test]
async fn a_value_belongs_to_its_author_even_if_another_has_the_same_bytes() {
    let site = Site::start().await;
    site.configure(json!({ "endpoints": { "a": { "access": site.basic_auth() } } }), &["a", "*"]).await;
    let own = format!("set-header authorization {PASSWORD}");
    let (_, events) = send(&site, "GET", &[&[("x-p1", &own), ("authorization", PASSWORD)]], b"").await;
    assert_eq!(
        events[0].header("authorization"),
        PASSWORD,
        "the plugin's value is not the verified password"
    );

    let scripts = [("x-p0", "append-header x-key same"), ("x-p1", "set-fallbacks b"), ("x-key", "same")];
    let (_, events) = send(&site, "GET", &[&scripts, &[("authorization", PASSWORD), A_FAILS]], b"").await;
    assert_eq!([events[0].header("x-key"), events[1].header("x-key")], ["same, same", "same"]);
}
