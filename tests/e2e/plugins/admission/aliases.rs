//! Fields that a service could mistake for a header that the node or a guard sets.

use piko_test_support::client::{get, raw};
use piko_test_support::eventually;
use piko_test_support::program::cluster;
use serde_json::json;

use super::retries::{A_FAILS, RETRY, send};
use super::site::{Party, Site};
use crate::piko;
use crate::plugins::probe::{Probe, RESPONDED};

const GUARDED: [&str; 8] = [
    "x-tenant",
    "x-api-key",
    "x-copied-a",
    "x-role",
    "x-debug",
    "x-piko-auth-groups",
    "x-forwarded-user",
    "x-real-ip",
];
const GUARD: (&str, &str) = ("x-p1", "remove-header x-api-key; set-header x-tenant acme");

async fn guarded_site() -> Site {
    let site = Site::start().await;
    let edits = json!({ "request": { "set": { "x-role": "customer" }, "remove": ["x-debug"] } });
    let policy = json!({ "access": site.forward_auth("a"), "headers": edits });
    site.configure(json!({ "endpoints": { "a": policy } }), &["a", "a"]).await;
    site
}

#[tokio::test]
async fn no_spelling_of_a_guarded_header_reaches_a_service() {
    let site = guarded_site().await;
    let common = [("x-piko-endpoint", "a"), ("x-pass", "a"), ("app.version", "1"), GUARD, A_FAILS];
    for punctuation in [".", "~"] {
        let names = GUARDED.map(|name| name.replace('-', punctuation));
        let headers = [&common[..], &RETRY, &names.each_ref().map(|name| (name.as_str(), "forged"))].concat();
        let (response, events) = site.send(1, ("GET", "/"), &headers, b"").await;
        assert_eq!(response.text(), "b");
        for event in events {
            match event.party {
                Party::Service => assert!(!event.has("forged"), "{event:?}"),
                Party::AuthService => assert_eq!([2, 5, 6].map(|at| event.header(&names[at])), [""; 3]),
                Party::Plugin(_) => {}
            }
            assert_eq!(event.header("app.version"), "1");
        }
    }
}

#[tokio::test]
async fn an_edit_displaces_only_the_clients_spellings() {
    let site = Site::start().await;
    let set = json!({ "x-a": "1", "x_a": "1", "content_length": "0", "x_piko_auth_method": "none" });
    let edits = json!({ "request": { "set": set, "remove": ["x_b", "x.c", "x_copied_a", "x_real_ip"] } });
    let policy = json!({ "access": site.forward_auth("a"), "headers": edits });
    site.configure(json!({ "endpoints": { "a": policy } }), &["a", "a"]).await;
    let scripts =
        [("x-p0", "set-header x-c 1"), ("x-p1", "set-header x_c 1; remove-header x_d"), ("x-pass", "a")];
    let forged = ["x-b", "x-d", "x.request.id", "x.piko.endpoint"].map(|name| (name, "forged"));
    let (_, events) = send(&site, "POST", &[&scripts, &forged, &[("x-real-ip", "192.0.2.1")]], b"a").await;
    assert!(!events[0].has("forged"), "{events:?}");
    for name in "x-a x_a x-c x_c x-copied-a x-real-ip content-length x-piko-auth-method".split(' ') {
        assert_ne!(events[0].header(name), "", "{name}");
    }
    let is_logged = |name| site.nodes[1].program.log().contains(&format!(r#""header":"{name}""#));
    eventually("the drops are logged", || async {
        forged.iter().all(|(name, _)| is_logged(name)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_guarded_header_does_not_reach_a_service_as_a_trailer() {
    let site = guarded_site().await;
    let names = [&GUARDED[..], &["x_tenant", "x.real.ip"]].concat();
    let lines = |fields: &[(&str, &str)]| {
        String::from_iter(fields.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]))
    };
    let request = format!(
        "POST / HTTP/1.1\r\nhost: a.example.com\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\
         trailer: x-sum,{}\r\n{}\r\n1\r\na\r\n0\r\nx-sum: 1\r\n{}\r\n",
        names.join(","),
        lines(&[("x-pass", "a"), GUARD, A_FAILS, RETRY[0], RETRY[1]]),
        lines(&Vec::from_iter(names.iter().map(|name| (*name, "forged")))),
    );
    raw(site.nodes[1].proxy, request.as_bytes()).await.unwrap();
    let events = site.take_events();
    let served = events.iter().filter(|event| event.party == Party::Service);
    let seen = Vec::from_iter(served.map(|event| (event.header(":trailer:x-sum"), event.has("forged"))));
    assert_eq!(seen, [("1", false); 2], "{events:?}");
}

/// A plugin may relay all headers to a backend, which could mistake them just as a service could. Unlike the actor,
/// `api-key` cannot retry, so no checkpoint comes between the two plugins.
#[tokio::test]
async fn a_later_plugin_sees_only_a_plugins_spelling_of_a_replaced_header() {
    let probe = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plugins/probe.wasm");
    let mut plugins = vec![json!({ "name": "probe", "path": probe, "timeout": "5s" })];
    for (name, header) in [("first", "x-api-key"), ("second", "x.other"), ("third", "x.tenant")] {
        let config = json!({ "header": header, "keys": [{ "key": "k", "tenant": "acme" }] });
        plugins.push(json!({ "name": name, "path": "builtin:api-key", "timeout": "5s", "config": config }));
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({ "plugins": plugins }).to_string()).unwrap();
    let nodes = cluster(piko(), 1, &[&format!("--config.path={}", file.path().display())]).await;
    let common = [("x-piko-endpoint", "a"), ("x-api-key", "k"), ("x.other", "k")];
    let response = get(nodes[0].proxy, "/", &[&common[..], &[("x.tenant", "k")]].concat()).await.unwrap();
    assert_eq!((response.status, response.text().trim()), (401, "an API key is needed: x.tenant"));

    // A new endpoint ends the pass. This one has no upstream.
    for script in ["set-header x.tenant k", "set-header x.tenant k; set-endpoint b"] {
        let headers = [&common[..], &[("x-on-request", script)]].concat();
        assert_eq!(get(nodes[0].proxy, "/", &headers).await.unwrap().status, 502, "{script}");
    }
}

#[tokio::test]
async fn a_spelling_that_an_earlier_attempt_has_edited_is_still_the_clients() {
    let site = Site::start().await;
    site.configure(json!({}), &["a", "a", "c", "b", "b"]).await;
    for edit in ["remove-header x.tenant", "set-header x.tenant forged"] {
        let scripts = [
            ("x-p1", "set-endpoint c"),
            ("x-p2", edit),
            ("x-p3", "set-header x-tenant acme"),
            ("x-fail", "c"),
        ];
        let headers = [&scripts[..], &RETRY, &[("x-piko-endpoint", "a"), ("x.tenant", "forged")]].concat();
        let (_, events) = site.send(1, ("GET", "/"), &headers, b"").await;
        let last = events.iter().rfind(|event| event.party == Party::Plugin("p4".into())).unwrap();
        assert_eq!((last.header("x-tenant"), last.header("x.tenant")), ("acme", ""), "{edit}");
    }
}

/// Only the first attempt passes the guard of `c`, but the next service may trust the same header.
#[tokio::test]
async fn a_header_stays_guarded_in_later_attempts() {
    let site = Site::start().await;
    site.configure(json!({}), &["a", "a", "c"]).await;
    let forged = [("x-p2", "set-header x-tenant acme; set-header x.tenant bob"), ("x.tenant", "bob")];
    let retry = [("x-p1", "set-endpoint c")];
    let fallback = [("x-p1", "set-endpoint c; set-fallbacks b")];
    for router in [[&retry[..], &RETRY].concat(), fallback.to_vec()] {
        let (_, events) = send(&site, "GET", &[&router, &forged, &[("x-fail", "c")]], b"").await;
        let seen = events.iter().map(|event| (event.endpoint.as_str(), event.header("x.tenant")));
        assert_eq!(Vec::from_iter(seen), [("c", "bob"), ("b", "")], "{router:?}");
    }
}

/// `p0` retries if its response hook sees `x-p0-retry`, which is here the client's spelling of a guarded header.
#[tokio::test]
async fn response_hooks_see_no_spelling_of_a_replaced_header() {
    let site = Site::start().await;
    site.configure(json!({}), &["a", "a", "c"]).await;
    let common = [RETRY[1], ("x-p2", "remove-header x.p0.retry"), ("x-fail", "b,c")];
    for (router, expected) in
        [("set-endpoint c", &["c"][..]), ("set-endpoint c; set-fallbacks b", &["c", "b"])]
    {
        let (_, events) = send(&site, "GET", &[&common, &[("x-p1", router)]], b"").await;
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.endpoint.as_str())), expected);
    }
}

/// The probe takes the script of `on-request-body` from a header, which `on-request` has just replaced in another spelling.
#[tokio::test]
async fn a_plugins_own_body_hook_sees_no_spelling_of_a_replaced_header() {
    let probe = Probe::start(json!({})).await;
    for (script, status) in [("read-body", RESPONDED), ("set-header x.on.request.body none; read-body", 200)]
    {
        let headers = [("x-on-request", script), ("x-on-request-body", "respond")];
        assert_eq!(probe.send("POST", "/echo", &headers, b"a").await.status, status, "{script}");
    }
}
