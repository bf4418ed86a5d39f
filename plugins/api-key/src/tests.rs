use piko_plugin_sdk::{Value, mock};

use super::*;

fn load(header: &str) -> ApiKey {
    let keys = json!([
        {"key": "one", "tenant": "a \"b\""},
        {"key": "two", "tenant": "shop", "endpoints": ["shop-*"]},
        {"key": "eyJ.is.key", "tenant": "odd"},
    ]);
    mock::load(json!({"header": header, "keys": keys})).unwrap()
}

fn request(header: &str, value: &str) -> Request<'static> {
    Request::get("/").with_endpoint("app").with_header(header, value)
}

#[test]
fn keys_are_found_by_text_or_digest() {
    let digest = hex::encode(Sha256::digest("two"));
    let keys = json!([{"key": "one", "tenant": "a"}, {"sha256": digest, "tenant": "b"}]);
    let plugin: ApiKey = mock::load(json!({"keys": keys})).unwrap();
    let tenant = |key: &str| plugin.find(key.as_bytes()).map(|key| key.tenant.as_str());
    assert_eq!(["one", "two", "three", ""].map(tenant), [Some("a"), Some("b"), None, None]);
}

#[test]
fn config_errors_name_the_key() {
    for (config, expected) in [
        ("", "missing field `keys`"),
        ("5", "expected struct Config"),
        (r#"{"keys":[]}"#, "has none"),
        (r#"{"keys":[{"tenant":"a"}]}"#, "keys[0]: has either"),
        (r#"{"keys":[{"sha256":"ab","tenant":"a"}]}"#, "64 hexadecimal digits"),
        (r#"{"keys":[{"key":"k","tenant":"a","endpoint":"x"}]}"#, "unknown field `endpoint`"),
        (r#"{"keys":[{"key":123,"tenant":"a"}]}"#, "keys[0].key: expected a string"),
    ] {
        let error = mock::load::<ApiKey>(config).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_key_may_be_a_bearer_token() {
    assert_eq!(bearer(b"bearer k1"), Some(&b"k1"[..]));
    assert_eq!(bearer(b"Basic k1"), None);
    assert_eq!(bearer(b"k1"), None);
}

#[test]
fn both_hooks_replace_the_key_with_its_tenant() {
    let plugin = load("x-api-key");
    let expected = [("x-tenant".to_owned(), "a \"b\"".to_owned())];

    let guarded = request("x-api-key", "one").with_header("x-tenant", "forged");
    assert_eq!(plugin.on_request(&guarded).unwrap(), Verdict::Next);
    assert_eq!(guarded.headers(), expected);

    let authenticated = request("x-api-key", "one").with_header("x-tenant", "forged");
    let claims = plugin.on_authenticate(&authenticated).unwrap().claims::<Value>().unwrap();
    assert_eq!(claims, Some(json!({"sub": "a \"b\""})));
    assert_eq!(authenticated.headers(), expected);
}

#[test]
fn both_hooks_deny_a_wrong_key_alike() {
    let plugin = load("x-api-key");
    for (key, status, counter) in [("three", 401, "unknown"), ("two", 403, "not_permitted")] {
        let verdict = plugin.on_request(&request("x-api-key", key)).unwrap();
        let authentication = plugin.on_authenticate(&request("x-api-key", key)).unwrap();
        assert_eq!(verdict.status(), Some(status));
        assert_eq!(authentication.response(), verdict.response());
        assert_eq!(mock::metric(counter), 2);
    }
}

#[test]
fn a_request_without_a_key_is_left_to_other_methods() {
    let plugin = load("x-api-key");
    assert_eq!(
        plugin.on_authenticate(&Request::get("/")).unwrap(),
        Authentication::skip_with_challenge("Bearer")
    );
    let verdict = plugin.on_request(&Request::get("/")).unwrap();
    assert_eq!(verdict.status(), Some(401));
    assert_eq!(verdict.response().unwrap().body_text(), "an API key is needed: x-api-key\n");
    assert_eq!(mock::metric("missing"), 2);
}

#[test]
fn a_password_or_a_jwt_is_left_to_other_methods() {
    let plugin = load("Authorization");
    let authenticate = |value| plugin.on_authenticate(&request("authorization", value)).unwrap();
    for value in ["Basic b25l", "Bearer eyJhbGci.e30.c2ln"] {
        assert_eq!(authenticate(value), Authentication::skip_with_challenge("Bearer"));
        assert_eq!(plugin.on_request(&request("authorization", value)).unwrap().status(), Some(401));
    }
    assert_eq!(authenticate("Bearer three").status(), Some(401));
    assert_eq!(authenticate("Bearer eyJ.is.key"), Authentication::allow_json(r#"{"sub":"odd"}"#));
}

#[test]
fn a_reserved_tenant_header_admits_nobody() {
    let config = json!({"tenant_header": "host", "keys": [{"key": "one", "tenant": "a"}]});
    let plugin: ApiKey = mock::load(config).unwrap();
    assert_eq!(plugin.on_request(&request("x-api-key", "one")).unwrap().status(), Some(500));
    assert_eq!(plugin.on_authenticate(&request("x-api-key", "one")).unwrap().status(), Some(500));
}
