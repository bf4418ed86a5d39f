//! The rules that hold for every guard.

use pingora_http::ResponseHeader;
use serde_json::json;

use super::{Fixture, Live};

const OTHERS: &str = "access: {allow_ips: [10.0.0.0/8]}";
const LOCAL: &str = "access: {any_of: [{ips: [192.0.2.0/24]}]}";

#[test]
fn a_restriction_matches_every_spelling_of_a_name() {
    for pattern in ["payroll", "Payroll", "'pay*'", "'PAY*'"] {
        for guard in [
            OTHERS,
            "internal: true",
            "routes: [{path: /, respond: {status: 404}}]",
            "routes: [{path: /, endpoint: x}]",
        ] {
            let fixture = Fixture::new(&format!("{pattern}: {{{guard}}}, x: {{{OTHERS}}}"));
            for name in ["payroll", "Payroll", "PAYROLL"] {
                let decision = fixture.decide(&format!("GET {name} /"));
                assert!(decision.starts_with(['4', '5']), "{pattern}: {guard}: {decision}");
            }
        }
    }
    assert_eq!(
        Fixture::new(&format!("other/a: {{{OTHERS}}}")).decide("GET Other/a /"),
        "Other/a /",
        "another tenant"
    );
}

#[tokio::test]
async fn a_grant_matches_only_the_exact_name() {
    let fixture = Fixture::new(&format!(
        "acme/a: {{{LOCAL}}}, acme/b: {{routes: [{{path: /, public: true}}]}}, \
         c: {{headers: {{request: {{set: {{x-key: secret}}}}}}}}"
    ));
    assert_eq!([fixture.decide("GET acme/a /"), fixture.decide("GET acme/b /")], ["acme/a /", "acme/b /"]);
    for name in ["acme/A", "acme/B"] {
        assert_eq!(fixture.decide(&format!("GET {name} /")), "401 missing_authorization");
    }
    for (name, expected) in [("c", Some("secret")), ("C", None)] {
        let mut live = Live::get("/", &[("x-key", "forged")]);
        fixture.evaluate(&mut live, name).await.unwrap();
        assert_eq!(live.forwarded("x-key").as_deref(), expected);
    }
}

#[test]
fn only_an_entry_that_names_a_tenant_replaces_its_key() {
    for opening in [LOCAL, "routes: [{path: /, public: true}]"] {
        for (pattern, expected) in [
            ("*", "401 missing_authorization"),
            ("*/a", "401 missing_authorization"),
            ("ac?e/*", "401 missing_authorization"),
            ("acme/*", "acme/a /"),
        ] {
            let fixture = Fixture::new(&format!("'{pattern}': {{{opening}}}"));
            assert_eq!(fixture.decide("GET acme/a /"), expected, "{pattern}: {opening}");
            assert_eq!(fixture.decide_as("GET acme/a /", &[], Some(json!({}))), "acme/a /");
        }
    }
}

#[test]
fn an_unverified_email_address_is_no_address() {
    let fixture = Fixture::new("acme/a: {access: {any_of: [{token: {claims: {email: ['*@example.com']}}}]}}");
    let decide = |flag| {
        fixture.decide_as(
            "GET acme/a /",
            &[],
            Some(json!({ "email": "a@example.com", "email_verified": flag })),
        )
    };
    for verified in [json!(true), json!("true"), json!(null)] {
        assert_eq!(decide(verified), "acme/a /");
    }
    for unverified in [json!(false), json!("false"), json!("False"), json!(0)] {
        assert_eq!(decide(unverified), "403 access_denied");
    }
}

#[tokio::test]
async fn forward_auth_sees_each_change_with_the_credentials_of_the_client() {
    let auth = "{forward_auth: {endpoint: auth, copy_headers: [authorization]}}";
    let fixture = Fixture::new(&format!("'*': {{access: {{any_of: [{auth}]}}}}"));
    let mut live = Live::get("/open/a", &[("authorization", "client"), ("x-forwarded-prefix", "/open")]);
    fixture.evaluate(&mut live, "app").await.unwrap();
    fixture.evaluate(&mut live, "app").await.unwrap();
    fixture.evaluate(&mut live, "other").await.unwrap();
    live.head.set_method(http::Method::PUT);
    fixture.evaluate(&mut live, "other").await.unwrap();
    live.head.set_uri("/open/a?b".parse().unwrap());
    fixture.evaluate(&mut live, "other").await.unwrap();
    assert_eq!(live.forwarded("authorization").as_deref(), Some("service"));
    // The client's own prefix must not make this look like `/open/admin`.
    live.head.set_uri("/admin".parse().unwrap());
    assert_eq!(fixture.evaluate(&mut live, "other").await, Err(403));
    let expected = ["GET /open/a", "GET /open/a", "PUT /open/a", "PUT /open/a?b", "PUT /admin"];
    assert_eq!(*fixture.cluster.auth_requests.lock(), expected.map(|request| format!("{request} client")));
}

#[tokio::test]
async fn a_route_does_not_get_around_the_limit_of_its_target() {
    let fixture = Fixture::new(
        "'limited-*': {rate_limit: {requests: 1, per: 1h, by: endpoint}}, limited-a: {routes: [{path: /, endpoint: limited-b}]}",
    );
    assert_eq!(fixture.evaluate(&mut Live::get("/", &[]), "limited-a").await, Ok(()));
    assert_eq!(fixture.evaluate(&mut Live::get("/", &[]), "limited-b").await, Err(429));
}

#[tokio::test]
async fn a_dry_run_leaves_the_authorization_header_alone() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(users.path(), format!("alice:{}\n", bcrypt::hash("one", 4).unwrap())).unwrap();
    let basic = format!("{{basic_auth: {{file: '{}'}}}}", users.path().display());
    let forward = "{forward_auth: {endpoint: auth, copy_headers: [authorization]}}";
    for method in [&basic, forward] {
        let fixture = Fixture::new(&format!("a: {{access: {{any_of: [{method}], enforce: false}}}}"));
        // alice:one and alice:two.
        for credentials in ["Basic YWxpY2U6b25l", "Basic YWxpY2U6dHdv"] {
            let mut live = Live::get("/open", &[("authorization", credentials)]);
            fixture.evaluate(&mut live, "a").await.unwrap();
            assert_eq!(live.forwarded("authorization").as_deref(), Some(credentials), "{method}");
        }
    }
}

#[tokio::test]
async fn header_edits_do_not_remove_vary_origin() {
    let fixture =
        Fixture::new("a: {cors: {origins: ['https://a']}, headers: {response: {set: {vary: accept}}}}");
    let mut live = Live::get("/", &[]);
    let mut response = ResponseHeader::build(200, None).unwrap();
    fixture.evaluate(&mut live, "a").await.unwrap();
    live.state.edit_response(&live.head.headers, &mut response).unwrap();
    assert_eq!(response.headers.get_all("vary").iter().collect::<Vec<_>>(), ["accept", "origin"]);
}

#[test]
fn the_groups_header_is_bounded() {
    let groups = (0..400).map(|i| format!("group-number-{i:07}")).collect();
    let mut headers = http::HeaderMap::new();
    crate::auth::request::Identity { groups, ..Default::default() }.write("login", &mut headers);
    let groups = headers["x-piko-auth-groups"].to_str().unwrap();
    assert!((4000..=4096).contains(&groups.len()) && groups.split(',').all(|group| group.len() == 20));
    assert_eq!(headers["x-piko-auth-groups-truncated"], "true");
}
