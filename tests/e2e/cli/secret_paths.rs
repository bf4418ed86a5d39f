//! Paths in keys that hold a secret itself, and the suggestions that would lead there.

use serde_json::json;

use super::config_input::WorkDir;
use crate::tokens::KEY;

const PATH: &str = "secrets/a-name-that-is-long-enough-for-a-secret";

#[test]
fn a_path_is_no_secret() {
    let dir = WorkDir::with(&[(PATH, KEY)]);
    let auth = json!({ "auth": { "hmac_secret_key": PATH } });
    for (key, config) in [
        ("admin.auth.hmac_secret_key", json!({ "admin": auth })),
        ("proxy.tenants.a.auth.hmac_secret_key", json!({ "proxy": { "tenants": { "a": auth } } })),
        (
            "upstream.tenants[0].auth.hmac_secret_key",
            json!({ "upstream": { "tenants": [{ "id": "a", "auth": auth["auth"] }] } }),
        ),
        ("cluster.secret", json!({ "cluster": { "secret": PATH } })),
        ("cluster.accepted_secret", json!({ "cluster": { "secret": KEY, "accepted_secret": PATH } })),
        ("cluster.previous_secret", json!({ "cluster": { "secret": KEY, "previous_secret": PATH } })),
        (
            "events.webhooks[0].secret",
            json!({ "events": { "webhooks": [{ "url": "http://a", "secret": PATH }] } }),
        ),
        (
            "proxy.logins.a.client_secret",
            json!({ "proxy": { "logins": { "a": { "client_secret": PATH } } } }),
        ),
        (
            "proxy.acme.external_account.hmac_key",
            json!({ "proxy": { "acme": { "external_account": { "key_id": "a", "hmac_key": PATH } } } }),
        ),
        (
            "plugins[0].secrets.a.value",
            json!({ "plugins": [{ "name": "a", "path": "a.wasm", "secrets": { "a": { "value": PATH } } }] }),
        ),
    ] {
        dir.write("server.yaml", &config.to_string());
        let refused = dir.run("config print --effective server -- --config.path server.yaml", &[]);
        assert_eq!(refused.code, Some(78), "{key}: {refused:?}");
        assert!(refused.stderr.contains(&format!("{key}: is a path")), "{refused:?}");
    }
    for (kind, variable) in
        [("server", "PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY"), ("agent", "PIKO_CONNECT_TOKEN")]
    {
        let refused = dir.run(&format!("config print --effective {kind}"), &[(variable, PATH)]);
        assert!(refused.stderr.contains("is a path") && !refused.stderr.contains(PATH), "{refused:?}");
    }
    dir.write("tenant.yaml", &json!({ "proxy": { "tenants": { "a": auth } } }).to_string());
    let refused = dir.run("apply --file tenant.yaml --server.url http://127.0.0.1:1", &[]);
    assert!(refused.stderr.contains("hmac_secret_key: is a path"), "{refused:?}");
}

#[test]
fn a_key_for_a_file_is_not_corrected_to_one_for_the_secret() {
    let dir = WorkDir::with(&[
        ("hmac.yaml", "admin: {auth: {hmac_secret_key_file: key}}"),
        ("cluster.yaml", "cluster: {secret_path: key}"),
    ]);
    for refused in [
        dir.run("server --config.path hmac.yaml", &[]),
        dir.run("server --admin.auth.hmac-secret-key-file key", &[]),
        dir.run("server", &[("PIKO_ADMIN_AUTH_HMAC_SECRET_KEY_FILE", "key")]),
    ] {
        assert!(refused.stderr.contains("takes no path") && refused.stderr.contains("jwks"), "{refused:?}");
        assert!(
            !refused.stderr.contains("did you mean") && !refused.stderr.contains("similar"),
            "{refused:?}"
        );
    }
    let refused = dir.run("server --config.path cluster.yaml", &[]);
    assert!(refused.stderr.contains("did you mean `secret_file`?"), "{refused:?}");
}
