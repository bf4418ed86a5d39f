use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use piko_plugin_sdk::{Value, json, mock};
use sha2::Sha256;

use super::*;

const SECRET: &str = "0123456789abcdef0123456789abcdef";
const HOST: &str = "app.example.com";

fn load() -> ShareLink {
    mock::set_time(1000);
    mock::secret("key", format!("{SECRET}\n"));
    mock::load("").unwrap()
}

fn sign(header: &Value, claims: &Value, secret: &str) -> String {
    let signed = [header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap().chain_update(&signed);
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes()))
}

fn claims() -> Value {
    json!({"sub": "ada", "aud": HOST, "exp": 1060, "piko": {"endpoints": ["app"]}})
}

fn token() -> String {
    sign(&json!({"alg": "HS256"}), &claims(), SECRET)
}

/// Returns a token with one claim replaced, or removed if `value` is null.
fn token_with(claim: &str, value: Value) -> String {
    let mut claims = claims();
    claims[claim] = value;
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    sign(&json!({"alg": "HS256"}), &claims, SECRET)
}

fn request(method: &str, target: &str) -> Request<'static> {
    Request::new(method, target).with_tls(HOST).with_authority(HOST).with_endpoint("app")
}

fn link(token: &str) -> Request<'static> {
    request("GET", &format!("/?piko_link={token}"))
}

fn visit(method: &str, token: &str) -> Request<'static> {
    request(method, "/").with_header("cookie", format!("__Host-piko_link={token}"))
}

fn response(request: &Request) -> Response {
    load().on_authenticate(request).unwrap().response().unwrap().clone()
}

fn user(request: &Request) -> Option<Value> {
    let claims: Value = load().on_authenticate(request).unwrap().claims().unwrap()?;
    Some(claims["sub"].clone())
}

#[test]
fn exchanges_a_link_for_a_cookie() {
    let token = token();
    let expected = Response::new(303)
        .with_header("location", "/a%20b?x=1+2&y")
        .with_header("cache-control", "no-store")
        .with_header("referrer-policy", "no-referrer")
        .with_header(
            "set-cookie",
            format!(
                "__Host-piko_link={token}; Path=/; Max-Age=60; Secure; HttpOnly; SameSite=None; Partitioned"
            ),
        );
    let request = request("GET", &format!("/a%20b?x=1+2&piko_link={token}&y&piko_link=again"));
    assert_eq!(response(&request), expected);
    assert_eq!(load().on_request(&request).unwrap(), expected.into());
}

#[test]
fn redirects_only_to_this_host() {
    for (prefix, path, expected) in [
        ("", "//evil.test/a", "/.//evil.test/a"),
        ("", "/\\evil.test", "/./\\evil.test"),
        ("", "https://evil.test/", "/https://evil.test/"),
        ("/app/", "/a", "/app/a"),
        ("//evil.test", "/a", "/.//evil.test/a"),
        ("/\t/evil.test", "/a", "/a"),
        ("https://evil.test", "/a", "/a"),
    ] {
        let request =
            request("GET", &format!("{path}?piko_link=x")).with_header("x-forwarded-prefix", prefix);
        let verdict = load().on_request(&request).unwrap();
        assert_eq!(verdict.response().unwrap().header("location").unwrap(), expected);
    }
}

#[test]
fn admits_the_cookie_until_the_link_expires() {
    let plugin = load();
    assert_eq!(plugin.on_authenticate(&visit("GET", &token())).unwrap().claims().unwrap(), Some(claims()));
    mock::advance(Duration::from_secs(60));
    assert_eq!(plugin.on_authenticate(&visit("GET", &token())).unwrap(), Authentication::skip());
    assert_eq!(plugin.on_authenticate(&request("GET", "/")).unwrap(), Authentication::skip());
}

#[test]
fn a_link_needs_no_subject() {
    assert_eq!(user(&visit("GET", &token_with("sub", json!(null)))).unwrap(), "link");
}

#[test]
fn a_stale_cookie_does_not_hide_a_valid_one() {
    let cookies = format!("__Host-piko_link=stale; __Host-piko_link={}", token());
    assert_eq!(user(&request("GET", "/").with_header("cookie", cookies)).unwrap(), "ada");
}

#[test]
fn refuses_invalid_links() {
    let unsigned = sign(&json!({"alg": "none"}), &claims(), SECRET);
    for (token, message) in [
        (String::new(), "not valid"),
        (format!("{}; Domain=example.com", token()), "not valid"),
        (sign(&json!({"alg": "HS256"}), &claims(), "another secret"), "not valid"),
        (sign(&json!({"alg": "RS256"}), &claims(), SECRET), "not valid"),
        (sign(&json!({"alg": "HS256", "crit": ["b64"]}), &claims(), SECRET), "not valid"),
        (sign(&json!({"alg": "HS256"}), &json!([]), SECRET), "needs the claims"),
        (format!("{}.", unsigned.rsplit_once('.').unwrap().0), "not valid"),
        (token_with("exp", json!(null)), "needs the claims"),
        (token_with("aud", json!(null)), "needs the claims"),
        (token_with("piko", json!(null)), "needs the claims"),
        (token_with("piko", json!({"endpoints": ["app"], "hosts": [HOST]})), "not valid"),
        (token_with("exp", json!("never")), "not valid"),
        (token_with("exp", json!(1000)), "has expired"),
        (token_with("exp", json!(1_800_000_000_000_u64)), "must be in seconds"),
        (token_with("nbf", json!(1001)), "not valid yet"),
        (token_with("nbf", json!("soon")), "not valid"),
        (token_with("sub", json!(7)), "not valid"),
        (token_with("note", json!("a".repeat(3000))), "too long"),
    ] {
        let response = response(&link(&token));
        assert_eq!(response.status, 401, "{token}");
        assert!(response.body_text().contains(message), "{token}: {}", response.body_text());
        assert_eq!(response.header("set-cookie"), None);
        assert_eq!(response.header("referrer-policy").unwrap(), "no-referrer");
    }
}

#[test]
fn a_public_key_is_no_secret() {
    let pem = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA\n-----END PUBLIC KEY-----";
    let token = sign(&json!({"alg": "HS256"}), &claims(), pem);
    assert_eq!(Key::Secret(pem.into()).open(&token), Some(claims()));
    assert_eq!(Key::Public(pem.into()).open(&token), None);
}

#[test]
fn is_valid_only_at_its_host_and_port() {
    for (audience, authority, status) in [
        (json!("App.Example.com"), "app.example.COM", 303),
        (json!(["other", HOST]), "app.example.com:443", 303),
        (json!("app.example.com:443"), HOST, 303),
        (json!("app.example.com:8443"), "app.example.com:8443", 303),
        (json!("app.example.com:8443"), HOST, 403),
        (json!(HOST), "app.example.com:8443", 403),
        (json!(HOST), "app.example.com:80", 403),
        (json!(HOST), "app.example.com.", 403),
        (json!("3000--app.example.com"), "4000--app.example.com", 403),
        (json!("*.example.com"), HOST, 403),
        (json!(""), "", 403),
    ] {
        let token = token_with("aud", audience);
        assert_eq!(response(&link(&token).with_authority(authority)).status, status, "{authority}");
        assert_eq!(user(&visit("GET", &token).with_authority(authority)).is_some(), status == 303);
    }
}

#[test]
fn opens_only_its_endpoints() {
    for (grant, endpoint, is_open) in [
        (json!({"endpoints": ["app"]}), "other", false),
        (json!({"endpoints": ["app"]}), "App", false),
        (json!({"endpoints": ["app"]}), "acme/app", false),
        (json!({"endpoints": ["app"], "tenant": "acme"}), "acme/app", true),
        (json!({"endpoints": ["app"], "tenant": "acme"}), "app", false),
        (json!({"endpoints": ["app"], "tenant": "acme"}), "beta/app", false),
        (json!({"endpoints": ["app"], "tenants": ["beta"]}), "beta/app", true),
        (json!({"endpoints": ["*.s3"]}), "a.b.s3", true),
        (json!({"endpoints": ["*.s3"]}), "as3", false),
        (json!({"endpoints": [{"prefix": "dev-"}]}), "dev-a", true),
        (json!({"endpoints": [{"prefix": "dev-"}]}), "dev-a.s3", false),
        (json!({"endpoints": ["*"]}), "app", false),
        (json!({"endpoints": []}), "app", false),
    ] {
        let request = visit("GET", &token_with("piko", grant.clone())).with_endpoint(endpoint);
        assert_eq!(user(&request).is_some(), is_open, "{grant} at {endpoint}");
    }
}

#[test]
fn only_the_host_may_select_the_endpoint() {
    let cookie = format!("__Host-piko_link={}", token());
    assert_eq!(user(&Request::tcp("app").with_authority(HOST).with_header("cookie", cookie)), None);
    assert_eq!(user(&visit("GET", &token()).with_header("x-piko-endpoint", "app")), None);
    assert_eq!(response(&link(&token()).with_header("x-piko-endpoint", "app")).status, 403);
}

#[test]
fn other_origins_may_only_navigate() {
    let own = "https://app.example.com";
    let sibling = "https://evil.example.com";
    for (method, origin, site, mode, is_allowed) in [
        ("GET", "", "", "", true),
        ("GET", "", "cross-site", "navigate", true),
        ("GET", "", "same-site", "navigate", true),
        ("GET", "", "same-origin", "no-cors", true),
        ("GET", own, "", "", true),
        ("POST", own, "same-origin", "cors", true),
        ("POST", "null", "same-origin", "navigate", true),
        ("GET", sibling, "", "", false),
        ("GET", sibling, "same-site", "cors", false),
        ("GET", "", "same-site", "no-cors", false),
        ("GET", "", "cross-site", "no-cors", false),
        ("GET", "null", "", "", false),
        ("GET", "http://app.example.com", "", "", false),
        ("GET", "https://app.example.com:8443", "", "", false),
        ("POST", sibling, "same-site", "navigate", false),
        ("POST", sibling, "", "", false),
    ] {
        let mut request = visit(method, &token());
        for (name, value) in [("origin", origin), ("sec-fetch-site", site), ("sec-fetch-mode", mode)] {
            if !value.is_empty() {
                request = request.with_header(name, value);
            }
        }
        let expected = if is_allowed { None } else { Some(403) };
        assert_eq!(
            load().on_authenticate(&request).unwrap().status(),
            expected,
            "{method} {origin} {site} {mode}"
        );
    }
}

#[test]
fn refuses_service_workers() {
    assert_eq!(response(&visit("GET", &token()).with_header("service-worker", "script")).status, 403);
}

#[test]
fn both_hooks_keep_the_token_from_the_service() {
    let token = token();
    let with_tokens = || {
        request("GET", "/")
            .with_header("cookie", [b"a=\xe9; __Host-piko_link=", token.as_bytes(), b"; b=2"].concat())
            .with_header("referer", format!("https://{HOST}/?piko_link={token}"))
    };
    let expected = [("cookie".to_owned(), b"a=\xe9; b=2".to_vec())];

    let authenticated = with_tokens();
    assert!(user(&authenticated).is_some());
    assert_eq!(authenticated.headers_bytes(), expected);

    let public = with_tokens();
    assert_eq!(load().on_request(&public).unwrap(), Verdict::Next);
    assert_eq!(public.headers_bytes(), expected);

    let stale = visit("GET", "stale");
    load().on_request(&stale).unwrap();
    assert_eq!(stale.headers(), []);
}

#[test]
fn leaves_other_requests_unchanged() {
    let request =
        request("GET", "/?my_piko_link=1").with_header("cookie", "a=1;b=2").with_header("referer", "/?a");
    let before = request.headers();
    assert_eq!(load().on_request(&request).unwrap(), Verdict::Next);
    assert_eq!(request.headers(), before);
}

#[test]
fn an_admitted_request_loses_an_invalid_link_and_gets_no_cookie() {
    let verdict = load().on_request(&link(&token_with("exp", json!(1)))).unwrap();
    let response = verdict.response().unwrap();
    assert_eq!(response.header("location").unwrap(), "/");
    assert_eq!(response.header("set-cookie"), None);
}

#[test]
fn refuses_unsafe_keys_and_unknown_settings() {
    let error = |config: &str| mock::load::<ShareLink>(config).err().unwrap().to_string();
    assert_eq!(error(""), "secrets.key: is required");
    for (key, expected) in [
        (&SECRET[1..], "at least 32 bytes"),
        ("# A comment\n-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----", "public key in PEM"),
        (r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "AAAA"}]}"#, "public key in PEM"),
    ] {
        mock::secret("key", key);
        assert!(error("").contains(expected), "{key}");
    }
    assert!(error(r#"{"key": "k"}"#).contains("unknown field `key`"));
}

#[test]
fn finds_the_token_of_a_link_that_was_joined_wrongly() {
    for (start, rest) in [("/?a=1&amp;", "/?a=1"), ("/?a=1?", "/?a=1"), ("/?a=1;", "/?a=1"), ("/??", "/")] {
        let target = Target::with_token(&format!("{start}piko_link=T")).unwrap();
        assert_eq!([target.token.as_str(), &target.location("")], ["T", rest], "{start}");
    }
    assert!(Target::with_token("/?my_piko_link=T").is_none());
}
