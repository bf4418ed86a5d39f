//! The SDK's public API, against its mock.

use std::time::Duration;

use piko_plugin_sdk::*;

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Rewrite {
    #[serde(deserialize_with = "config::duration")]
    ttl: Duration,
}

#[plugin]
impl Plugin for Rewrite {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    /// This comment mentions fn on_request, and the body defines `on_listen`. `#[plugin]` must take neither for a hook.
    fn on_response_body(&self, _: &Request, head: &ResponseHead, body: &[u8]) -> Result<ResponseVerdict> {
        fn on_listen() {}
        on_listen();
        head.set_body(body.to_ascii_uppercase())?;
        Ok(ResponseVerdict::Next)
    }

    fn on_tick(&self) -> Result<()> {
        log::warn!("ttl {:?}", self.ttl);
        Ok(())
    }
}

#[test]
fn reports_exactly_the_implemented_hooks() {
    assert_eq!(Rewrite::HOOKS, Hooks::ON_RESPONSE_BODY | Hooks::ON_TICK);
    let plugin: Rewrite = mock::load(json!({"ttl": "5m"})).unwrap();
    plugin.on_tick().unwrap();
    assert_eq!(mock::logs(), [(log::Level::Warn, "ttl 300s".into())]);
    let head = ResponseHead::new(200);
    plugin.on_response_body(&Request::get("/"), &head, b"a").unwrap();
    assert_eq!(head.replaced_body().unwrap(), b"A");
}

#[test]
fn config_errors_name_the_key_but_not_the_value() {
    let error = |config: Value| mock::load::<Rewrite>(config).err().unwrap().to_string();
    for ttl in [json!("hunter2"), json!(5), json!("99999999999999999d")] {
        assert_eq!(error(json!({"ttl": ttl})), "ttl: expected a duration such as 30s or 5m");
    }
    assert_eq!(error(json!({})), "missing field `ttl`");
}

#[test]
fn parses_parts_of_a_request() {
    let request = Request::get("/a%20b?x=1+%2B&y")
        .with_authority("App.Example.com.:8000")
        .with_header("cookie", "ab=1; a=2")
        .with_header("authorization", "bearer  t")
        .with_header("x-latin1", b"\xe9");
    assert_eq!((request.path().as_str(), request.host().as_str()), ("/a%20b", "app.example.com"));
    assert_eq!((request.query("x").unwrap().as_str(), request.query("z")), ("1 +", None));
    assert_eq!(request.cookie("a").unwrap(), "2");
    assert_eq!(
        (request.authorization("Bearer").unwrap().as_str(), request.authorization("Basic")),
        ("t", None)
    );
    assert_eq!(request.header("X-Latin1").unwrap(), "\u{fffd}");
    assert_eq!(request.header_bytes("x-latin1").unwrap(), b"\xe9");
    assert_eq!(request.with_header("authorization", "Bearer u").authorization("Bearer"), None);
    assert_eq!(Request::get("/").with_authority("[::1]").host(), "[::1]");
}

#[test]
fn rejected_edits_name_the_header() {
    let error = Request::get("/").set_header("x-a", "secret\n").unwrap_err();
    assert_eq!(error.to_string(), "set_header \"x-a\": invalid value");
    assert_eq!(Request::get("/").remove_header("Host").unwrap_err().kind, EditErrorKind::Forbidden);
}

#[test]
fn finds_a_cookie_in_any_field() {
    let request = Request::get("/").with_header("cookie", "xb=1; b").with_header("cookie", "a=;b=c=d; b=2");
    assert_eq!(["a", "b", "c"].map(|name| request.cookie(name)), [Some("".into()), Some("c=d".into()), None]);
}

#[test]
fn retries_need_the_whole_body_and_end_after_four() {
    let request = Request::post("/").with_partial_body();
    assert_eq!(request.retry(true).unwrap_err().kind, EditErrorKind::TooLarge);
    let results = [false; 5].map(|with_body| request.retry(with_body).map_err(|error| error.kind));
    assert_eq!(results, [Ok(()), Ok(()), Ok(()), Ok(()), Err(EditErrorKind::Forbidden)]);
    assert_eq!(request.retries(), [false; 4]);
    assert_eq!(Request::tcp("db").retry(false).unwrap_err().kind, EditErrorKind::Forbidden);
}

#[test]
fn checks_endpoint_names() {
    for name in ["a", "A.b_c~-1", "acme/shop", "*.s3", &"a".repeat(128)] {
        assert!(config::check_endpoint("to", name).is_ok(), "{name}");
    }
    for name in ["", "no pe", "a/", "/a", "a/b/c", "*", "*.", "é", &"a".repeat(129)] {
        assert!(config::check_endpoint("to", name).is_err(), "{name}");
    }
}

#[test]
fn fetch_encodes_queries_and_forms() {
    assert_eq!(fetch::get("api", "").send().unwrap_err().kind, fetch::ErrorKind::UnknownBackend);
    mock::backend("api", |_| Ok(Response::json(200, &json!("secret"))));
    let response = fetch::post("api", "/x").query("a", "b c&+").query("d", "").form(&[("e", "=")]).send();
    assert!(!response.unwrap().body_json::<u8>().unwrap_err().to_string().contains("secret"));
    let sent = &mock::fetches("api")[0];
    assert_eq!((sent.path.as_str(), &sent.body[..]), ("/x?a=b%20c%26%2B&d=", &b"e=%3D"[..]));
}

#[test]
fn stored_values_expire_with_the_clock() {
    let minute = Duration::from_secs(60);
    mock::set_time(50);
    cache::set("a", "1", minute);
    assert!(kv::set_if_absent("a", "1", Some(minute)).unwrap());
    assert!(!kv::set_if_absent("a", "2", None).unwrap());
    assert_eq!(kv::increment("a", 2, None), Ok(3));
    assert_eq!(counters::add("n", 2, minute), Ok(counters::Count { value: 2, reset: minute / 6 }));
    assert_eq!(cache::get_text("a").unwrap(), "1");
    mock::advance(minute);
    assert_eq!((cache::get("a"), kv::get("a")), (None, Ok(None)));
    assert_eq!(counters::add("n", 0, minute).unwrap().value, 0);
    mock::store_down(true);
    assert_eq!(kv::get("a"), Err(kv::Error(kv::ErrorKind::Unavailable)));
}

#[test]
fn reads_secrets_and_large_files() {
    assert_eq!(secrets::require("key").unwrap_err().to_string(), "secrets.key: is required");
    mock::secret("key", "value\n");
    assert_eq!(secrets::require("key").unwrap(), "value");
    mock::file("data", vec![7; (1 << 20) + 1]);
    assert_eq!(files::read("data").unwrap().len(), (1 << 20) + 1);
}
