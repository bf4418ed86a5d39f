use std::sync::Arc;

use piko_policy::PolicyLoader;
use serde_json::json;

use crate::dynamic::*;

const KEY: &str = "0123456789abcdef0123456789abcdef";
const FILE: &str = "
dynamic: {url: 'http://control.example', allowed_urls: ['https://auth.example/'], allowed_endpoints: [auth]}
proxy:
  domains: [example.com]
  tenants: {own: {domains: [own.example]}}
  endpoints:
    fixed: {hosts: [fixed.example.org, '*.fixed.example.org'], port: 7000}
    db: {internal: true}
    auth: {internal: true}
    own/db: {internal: true}
    'guarded-*': {access: {any_of: [{ips: [10.0.0.0/8]}]}}";

fn document(base: &Document, text: &str) -> Document {
    base.edit(parse_document(text.as_bytes()).unwrap()).unwrap().unwrap()
}

fn overlay(file: &str, document: Document) -> Overlay {
    let file = Arc::new(serde_yaml::from_str(file).unwrap());
    Overlay::new(file, Some(document.into()), &PolicyLoader::detached()).unwrap()
}

/// The errors of a document with these keys under `proxy`.
fn errors(proxy: &str) -> String {
    let overlay = overlay(FILE, document(&Document::default(), &format!("proxy: {{{proxy}}}")));
    overlay.errors.values().map(|error| error.message.as_str()).collect()
}

#[test]
fn an_entry_reaches_only_what_the_file_allows() {
    let method = |method: &str| format!("a: {{access: {{any_of: [{method}]}}}}");
    for (entry, expected) in [
        (method("{basic_auth: {file: /etc/passwd}}"), "a.access.any_of[0].basic_auth.file: names a file"),
        (method("{client_cert: {ca_file: ca.pem}}"), "names a file"),
        (method("{forward_auth: {url: 'https://auth.example/', tls: {root_cas: ca.pem}}}"), "names a file"),
        (method("{forward_auth: {url: 'http://127.0.0.1:8002/'}}"), "dynamic.allowed_urls"),
        (method("{forward_auth: {endpoint: db}}"), "dynamic.allowed_endpoints"),
        (method("{login: {name: missing}}"), "is not in proxy.logins"),
        ("a: {headers: {request: {set: {x-a: '${HOME}'}}}}".into(), "names a variable"),
        ("a: {routes: [{path: /, endpoint: DB}]}".into(), "is internal"),
        ("own/a: {routes: [{path: /, endpoint: db}]}".into(), "is internal"),
        ("'*/a': {routes: [{path: /, endpoint: db}]}".into(), "is internal"),
        ("guarded-a: {protocol: any}".into(), "bypass"),
        ("'g*': {protocol: tcp}".into(), "bypass"),
        ("a: {hosts: [fixed.example.org]}".into(), "already a host of proxy.endpoints.fixed"),
        ("a: {hosts: [www.fixed.example.org]}".into(), "would take requests from proxy.endpoints.fixed"),
        ("a: {hosts: [db.example.com]}".into(), "would take requests from proxy.endpoints.db"),
        ("a: {hosts: ['*.example.com']}".into(), "would take requests"),
        ("a: {hosts: [a.own.example]}".into(), "belongs to proxy.tenants.own.domains"),
        ("a: {port: 7000}".into(), "already the port"),
        ("a: {port: 8002}".into(), "admin.bind_addr"),
        ("a: ".into(), "for none, write {}"),
        ("a: {acess: {}}".into(), "a.acess: unknown key; did you mean `access`?"),
        ("fixed: {}".into(), "is set in the file"),
    ] {
        let errors = errors(&format!("endpoints: {{{entry}}}"));
        assert!(errors.contains(expected), "{entry}: {errors}");
    }
    for (entry, expected) in [
        ("a: {auth: {jwks: {endpoint: 'file:///etc/passwd'}}}", "dynamic.allowed_urls"),
        ("a: {auth: {jwks: {endpoint: 'https://auth.example/', token_file: /etc/passwd}}}", "names a file"),
        ("a: {auth: {hmac_secret_key: ''}}", "proxy.tenants.a.auth: has no key"),
        ("a: {domains: [own.example]}", "also listed in proxy.tenants.own.domains"),
        ("a: {domains: [example.org]}", "is a host of proxy.endpoints.fixed"),
        ("a: ", "for none, write {}"),
        ("own: {}", "is set in the file"),
    ] {
        let errors = errors(&format!("tenants: {{{entry}}}"));
        assert!(errors.contains(expected), "{entry}: {errors}");
    }
    for entry in [
        method("{forward_auth: {url: 'https://auth.example/check'}}"),
        method("{forward_auth: {endpoint: auth}}"),
        "a: {hosts: [a.example.com], port: 7001, protocol: tcp}".into(),
        "a: {routes: [{path: /a, endpoint: auth}, {path: /, respond: {status: 200, body: '${a}'}}]}".into(),
    ] {
        assert_eq!(errors(&format!("endpoints: {{{entry}}}")), "", "{entry}");
    }
}

#[test]
fn a_mistake_outside_an_entry_refuses_the_document() {
    for text in [
        "",
        "null",
        "<html><body>Sign in</body></html>",
        "proxy:",
        "proxy:\n  endpoints:\n",
        "proxy: {endpionts: {}}",
        "proxy: {auth: {}}",
        "upstream: {tenants: }",
        "upstream: {tenants: [{id: a}, {id: a}]}",
        "{\"proxy\": {\"endpoints\": {\"a\": {}",
    ] {
        assert!(parse_document(text.as_bytes()).is_err(), "{text}");
    }
    assert_eq!(parse_document(b"{}"), Ok(Edits::new()));
}

#[test]
fn an_invalid_tenant_closes_only_itself_and_keeps_its_domains() {
    let text = "proxy: {tenants: {'*': {}, acme: {domains: [acme.example], typo: 1}}}";
    let overlay = overlay(FILE, document(&Document::default(), text));
    assert_eq!((overlay.errors.len(), overlay.policies.len(), overlay.agent_tenants.len()), (2, 2, 1));
    let acme = &overlay.config.proxy.tenants["acme"];
    assert!(acme.domains == ["acme.example"] && acme.auth.is_enabled());
}

#[test]
fn a_deleted_tenant_releases_only_domains_that_the_node_serves() {
    for (domain, is_released) in [("acme.example.com", true), ("notexample.com", false)] {
        let tenant = format!("{{domains: [{domain}], auth: {{hmac_secret_key: {KEY}}}}}");
        let text = format!("proxy: {{tenants: {{acme: {tenant}}}}}");
        let before = overlay(FILE, document(&Document::default(), &text));
        assert!(before.errors.is_empty());
        let after = overlay(FILE, Document::default());
        let weakened = after.weakened_since(&before);
        assert_eq!(weakened.iter().any(|guard| guard.change.contains(domain)), is_released, "{weakened:?}");
    }
}

#[test]
fn secrets_are_hidden_and_survive_a_round_trip() {
    let text = json!({
        "proxy": {
            "endpoints": { "a": { "headers": { "request": { "set": { "x-signature": KEY } } } } },
            "tenants": { "b": { "auth": { "jwks": { "endpoint": format!("https://u:{KEY}@auth.example/?k={KEY}") } } } },
        },
        "upstream": { "tenants": [{ "id": "b", "auth": { "hmac_secret_key": KEY } }, { "id": "c", "auth": { "hmac": KEY } }] },
    });
    let stored = document(&Document::default(), &text.to_string());
    let shown = render(&stored).to_string();
    let diffs: Vec<_> = stored.entries().map(|(_, json)| diff(None, Some(json))).collect();
    assert!(!shown.contains(KEY) && !json!(diffs).to_string().contains(KEY), "{shown}");

    let mut edits = parse_document(shown.as_bytes()).unwrap();
    assert!(restore_secrets(&mut edits.clone(), &Document::default()).unwrap_err().contains("is redacted"));
    restore_secrets(&mut edits, &stored).unwrap();
    assert_eq!(stored.edit(edits), Ok(None));
}

#[test]
fn the_digest_covers_keys_and_password_files_but_not_their_paths() {
    let dir = tempfile::tempdir().unwrap();
    let digest = |name: &str, users: &str, secret: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, users).unwrap();
        let shop = json!({ "access": { "any_of": [{ "basic_auth": { "file": path } }] } });
        let file =
            json!({ "proxy": { "auth": { "hmac_secret_key": secret }, "endpoints": { "shop": shop } } });
        overlay(&file.to_string(), Document::default()).digest(Some(&[1; 32]))
    };
    let base = digest("a", "ann", KEY);
    assert_eq!(base, digest("b", "ann", KEY));
    assert_ne!(base, digest("a", "bob", KEY));
    assert_ne!(base, digest("a", "ann", "another"));
}
