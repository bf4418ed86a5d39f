//! Tests that need no provider. tests/e2e/access/login.rs covers the whole flow.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::FutureExt as _;
use http::{HeaderMap, HeaderValue, Method};
use piko_units::Secret;
use serde_json::{Value, json};

use crate::browser::cookies::Cookies;
use crate::login::Login;
use crate::provider::Provider;
use crate::seal::{Purpose, Sealer, hash, now};
use crate::session::claims::{ClaimFilter, Claims, Profile};
use crate::session::data::Session;
use crate::session::refreshes::Refreshes;
use crate::{
    Authentication, LoginConfig, LoginError, LoginRequest, Logins, LogoutMode, ProviderKind, strip_cookies,
};

const KEY: [u8; 32] = [7; 32];
const HOST: &str = "app.example.com";
const ORIGIN: &str = "https://app.example.com";
static GET: Method = Method::GET;

fn config() -> LoginConfig {
    LoginConfig { issuer: "http://127.0.0.1:1".into(), client_id: "piko".into(), ..LoginConfig::default() }
}

struct KeepAll(&'static str);

impl ClaimFilter for KeepAll {
    fn rules(&self) -> String {
        self.0.to_owned()
    }

    fn apply(&self, claims: &Claims) -> Claims {
        claims.clone()
    }
}

/// Text that does not compress.
fn random_text(len: usize) -> String {
    (0..len.div_ceil(43)).map(|i| hash(&i.to_string())).collect::<String>()[..len].to_owned()
}

fn login() -> Login {
    let provider = Provider::new("staff", &config(), Secret::default()).unwrap();
    Login::new("staff", &config(), provider, Arc::new(KeepAll("")), &KEY)
}

fn logins(config: LoginConfig) -> Logins {
    Logins::new(&BTreeMap::from([("staff".to_owned(), config)]), KEY, |_| Arc::new(KeepAll("")), None)
        .unwrap()
}

fn claims(value: Value) -> Claims {
    serde_json::from_value(value).unwrap()
}

fn session(value: Value) -> Session {
    Session { created: now(), profile: Profile::new(claims(value), None), id_token: None, refresh: None }
}

fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        headers.append(name.parse::<http::HeaderName>().unwrap(), HeaderValue::from_str(value).unwrap());
    }
    headers
}

fn request<'a>(host: &'a str, headers: &'a HeaderMap) -> LoginRequest<'a> {
    LoginRequest { method: &GET, target: "/", headers, host, is_secure: true }
}

fn set_cookies(session: Session) -> Vec<HeaderValue> {
    let login = login();
    login.set_cookies(Cookies::of(request(HOST, &HeaderMap::new())), &login.seal(session, ORIGIN).unwrap())
}

/// The Cookie header that a browser would send back.
fn cookie_header(cookies: &[HeaderValue]) -> String {
    let pairs = cookies.iter().map(|cookie| cookie.to_str().unwrap().split(';').next().unwrap());
    pairs.collect::<Vec<_>>().join("; ")
}

#[test]
fn a_sealed_value_is_bound_to_login_purpose_origin_and_expiry() {
    let sealer = Sealer::new(&KEY, &["staff"]);
    let purpose = Purpose::Session(ORIGIN);
    let sealed = sealer.seal(purpose, 100, &1u8).unwrap();
    assert_eq!(sealer.open::<u8>(purpose, &sealed, 99), Some(1));
    assert_eq!(sealer.open::<u8>(purpose, &sealed, 100), None);
    for other in [Purpose::State, Purpose::Handover(ORIGIN), Purpose::Session("https://b.example.com")] {
        assert_eq!(sealer.open::<u8>(other, &sealed, 0), None);
    }
    for other in [Sealer::new(&KEY, &["guests"]), Sealer::new(&[8; 32], &["staff"])] {
        assert_eq!(other.open::<u8>(purpose, &sealed, 0), None);
    }
    for len in 0..sealed.len() {
        assert_eq!(sealer.open::<u8>(purpose, &sealed[..len], 0), None);
    }
}

#[test]
fn an_origin_names_exactly_one_host() {
    let none = HeaderMap::new();
    assert_eq!(request("App.Example.com:443", &none).origin().unwrap(), ORIGIN);
    assert_eq!(request("[::1]:8443", &none).origin().unwrap(), "https://[::1]:8443");
    for host in
        ["", "a.test@b.test", "b.test/.a.test", "b.test\\.a.test", "a.test:1@b.test", "b.test#.a.test"]
    {
        assert_eq!(request(host, &none).origin(), None, "{host}");
    }
}

#[test]
fn large_sessions_are_split_and_bounded() {
    let cookies = set_cookies(session(json!({ "groups": random_text(8000) })));
    assert_eq!(cookies.len(), 3);
    for cookie in &cookies {
        let cookie = cookie.to_str().unwrap();
        assert!(cookie.starts_with("__Host-") && cookie.ends_with("; HttpOnly; SameSite=Lax; Secure"));
        assert!(cookie.len() < 4096);
    }
    let login = login();
    let sent = headers(&[("cookie", cookie_header(&cookies).as_str())]);
    let cookies = Cookies::of(request(HOST, &sent));
    let entry = login.open(cookies, ORIGIN, now()).unwrap();
    assert_eq!(entry.session.profile.claims["groups"].as_str().unwrap().len(), 8000);
    assert!(login.open(cookies, ORIGIN, now() + 13 * 3600).is_none(), "a cached session still expires");
    assert_eq!(cookies.set_session("staff", "", 0).len(), 3);
    assert!(login.seal(session(json!({ "groups": random_text(16_000) })), ORIGIN).is_err());
}

#[test]
fn only_login_cookies_are_stripped() {
    let mut sent =
        headers(&[("cookie", "a=1; __Host-piko_login.staff.0=x"), ("cookie", "piko_login_flow=y;b=2")]);
    strip_cookies(&mut sent);
    assert_eq!(sent, headers(&[("cookie", "a=1; b=2")]));
    let mut sent = headers(&[("cookie", "piko_login.staff.0=x")]);
    strip_cookies(&mut sent);
    assert!(sent.is_empty());
}

#[test]
fn profiles_drop_unverified_emails_and_withdrawn_claims() {
    let id_token = claims(json!({ "sub": "1", "email": "user@example.com" }));
    let userinfo = claims(json!({ "sub": "1", "email_verified": "false", "groups": ["a"] }));
    let profile = Profile::new(id_token, Some(userinfo));
    assert_eq!(*profile.claims, claims(json!({ "sub": "1", "email_verified": false, "groups": ["a"] })));
    assert_eq!(*profile.updated(Some(claims(json!({ "sub": "1" })))).claims, claims(json!({ "sub": "1" })));
}

#[tokio::test]
async fn a_session_works_only_on_its_own_host() {
    let logins = logins(config());
    let cookie = cookie_header(&set_cookies(session(json!({ "sub": "1" }))));
    let cookie = ("cookie", cookie.as_str());
    let upgrade = ("upgrade", "websocket");
    for (host, sent, expected) in [
        (HOST, vec![cookie], true),
        (HOST, vec![cookie, upgrade, ("origin", ORIGIN)], true),
        (HOST, vec![cookie, upgrade, ("origin", "https://b.example.com")], false),
        (HOST, vec![cookie, ("x-piko-endpoint", "b"), ("accept", "text/html")], false),
        ("b.example.com", vec![cookie], false),
        (HOST, vec![("accept", "text/html"), ("sec-fetch-mode", "cors")], false),
    ] {
        let sent = headers(&sent);
        let result = logins.authenticate("staff", request(host, &sent), |_| true).await.unwrap();
        assert_eq!(matches!(result, Authentication::Session { .. }), expected, "{host} {sent:?}");
        assert_eq!(matches!(result, Authentication::Anonymous), !expected, "{host} {sent:?}");
    }
}

#[tokio::test]
async fn a_shared_callback_serves_only_allowed_hosts() {
    let callback = Some("https://login.example.com/.piko/login/callback".to_owned());
    let config = LoginConfig { callback, ..config() };
    let restricted = logins(config.clone()).with_hosts(Arc::new(|host: &str| host == HOST));
    let sent = headers(&[("accept", "text/html")]);
    for (logins, request) in [
        (&logins(config), request(HOST, &sent)),
        (&restricted, request("app.example.org", &sent)),
        (&restricted, LoginRequest { is_secure: false, ..request(HOST, &sent) }),
    ] {
        assert!(matches!(logins.authenticate("staff", request, |_| true).await, Err(LoginError::Invalid(_))));
    }
}

#[tokio::test]
async fn concurrent_and_late_requests_share_one_refresh() {
    let refreshes = Refreshes::default();
    let calls = Arc::new(AtomicUsize::new(0));
    let join = |cookie: &str| {
        let calls = calls.clone();
        let refresh = async move {
            calls.fetch_add(1, SeqCst);
            Err(LoginError::invalid("ended"))
        };
        refreshes.join(cookie, refresh.boxed())
    };
    let _ = tokio::join!(join("a"), join("a"), join("b"));
    assert!(join("a").await.is_err());
    assert_eq!(calls.load(SeqCst), 2);
}

#[test]
fn invalid_settings_name_their_key() {
    assert_eq!(config().validate("staff"), Ok(()));
    let auth_params = BTreeMap::from([("state".to_owned(), "x".to_owned())]);
    for (key, config) in [
        ("staff.issuer", LoginConfig { issuer: "id.example.com".into(), ..config() }),
        ("staff.issuer", LoginConfig { issuer: "https://github.com".into(), ..config() }),
        ("staff.issuer", LoginConfig { provider: ProviderKind::Github, ..config() }),
        ("staff.base_url", LoginConfig { base_url: Some("https://github.example.com".into()), ..config() }),
        ("staff.logout", LoginConfig { logout: LogoutMode::Cognito, ..config() }),
        ("staff.client_id", LoginConfig { client_id: String::new(), ..config() }),
        ("staff.scopes", LoginConfig { scopes: vec!["openid email".into()], ..config() }),
        ("staff.callback", LoginConfig { callback: Some("https://example.com/cb".into()), ..config() }),
        ("staff.auth_params.state", LoginConfig { auth_params, ..config() }),
    ] {
        assert_eq!(config.validate("staff").unwrap_err().key, key);
    }
}

#[test]
fn a_nested_claim_of_userinfo_is_withdrawn_under_its_path() {
    struct Flatten;
    impl ClaimFilter for Flatten {
        fn rules(&self) -> String {
            String::new()
        }

        fn apply(&self, all: &Claims) -> Claims {
            claims(json!({ "realm.roles": all["realm"]["roles"] }))
        }
    }
    let userinfo = claims(json!({ "realm": { "roles": ["admin"] } }));
    let profile = Profile::new(Claims::new(), Some(userinfo)).filtered(&Flatten, "a");
    assert_eq!(profile.claims["realm.roles"], json!(["admin"]));
    assert!(profile.updated(None).claims.is_empty());
    assert!(!profile.updated(None).filtered(&KeepAll(""), "b").is_complete_for("b"));
}

#[test]
fn google_vouches_only_for_the_addresses_that_it_hosts() {
    for (email, domain, is_unverified) in [
        ("a@example.com", None, true),
        ("a@notgmail.com", None, true),
        ("a@example.com", Some("example.com"), false),
        ("a@Gmail.com", None, false),
        ("a@project.iam.gserviceaccount.com", None, false),
    ] {
        let token =
            json!({ "iss": "accounts.google.com", "email": email, "email_verified": true, "hd": domain });
        assert_eq!(crate::has_unverified_email(token.as_object().unwrap()), is_unverified, "{token}");
    }
}

#[test]
fn a_github_rule_must_be_able_to_match() {
    let github = LoginConfig { provider: ProviderKind::Github, ..config() };
    let is_valid = |rule: &str| {
        rule.split_once('=').is_some_and(|(claim, value)| github.check_rule(claim, value).is_ok())
    };
    for rule in
        ["sub=*", "sub=7", "login=a_corp", "teams=Acme/*", "teams=*", "groups=acme", "emails=*@a.test"]
    {
        assert!(is_valid(rule), "{rule}");
    }
    for rule in ["org=acme", "sub=octocat", "login=@a", "orgs=a/b", "teams=b", "teams=a/B", "groups=a:b"] {
        assert!(!is_valid(rule), "{rule}");
    }
}
