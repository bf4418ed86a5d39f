//! Fields that a service could mistake for a header that the node or a guard sets.

use piko_test_support::client::raw;
use piko_test_support::eventually;
use serde_json::json;

use super::retries::{A_FAILS, RETRY, send};
use super::site::{Party, Site};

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
