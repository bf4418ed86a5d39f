//! Route matching, and what follows a route.

use pingora_http::ResponseHeader;

use super::{Fixture, Live};

#[track_caller]
fn assert_decisions(routes: &str, cases: &[(&str, &str)]) {
    let fixture = Fixture::new(&format!("a: {{routes: [{routes}]}}"));
    for (request, expected) in cases {
        let (method, path) = request.split_once(' ').unwrap();
        assert_eq!(fixture.decide(&format!("{method} a {path}")), *expected, "{request}");
    }
}

const AMBIGUOUS: &str = "400 ambiguous_path";

#[test]
fn another_spelling_does_not_get_around_a_route() {
    assert_decisions(
        "{path: /admin, endpoint: b}, {path: /orders, methods: [POST], endpoint: c}, {path: = /x, endpoint: d}, \
         {path: /gone, public: true, respond: {status: 410}}",
        &[
            ("GET /admin/a", "b /admin/a"),
            ("GET /Admin/a", AMBIGUOUS),
            ("GET /admin;v=1", AMBIGUOUS),
            ("GET /administrator", "a /administrator"),
            ("GET /Orders", "a /Orders"),
            ("post /orders", AMBIGUOUS),
            ("GET /x/", AMBIGUOUS),
            ("GET /gone", "410"),
            ("GET /GONE", AMBIGUOUS),
        ],
    );
}

#[test]
fn a_spelling_that_skips_no_guard_is_served() {
    assert_decisions(
        "{path: /api, endpoint: b}, {path: /API, endpoint: c}, {path: /v1, strip_prefix: true}, {path: /old, redirect: /new}",
        &[
            ("GET /API/a", "c /API/a"),
            ("GET /Api/a", AMBIGUOUS),
            ("GET /V1/a", "a /V1/a"),
            ("GET /OLD", "a /OLD"),
        ],
    );
}

#[test]
fn an_exact_route_matches_one_path() {
    assert_decisions(
        "{path: = /app, redirect: /app/}, {path: = /, redirect: /app}, {path: = /secret, respond: {status: 404}}",
        &[
            ("GET /app?a=1", "308 /app/?a=1"),
            ("GET /app/", "a /app/"),
            ("GET /app/a", "a /app/a"),
            ("GET /", "308 /app"),
            ("GET /SECRET/", "404"),
            ("GET /secret/a", "a /secret/a"),
        ],
    );
}

#[test]
fn a_preflight_follows_routes_to_a_cors_policy_and_nowhere_else() {
    let fixture = Fixture::new(
        "a: {access: {any_of: [{ips: [10.0.0.0/8]}]}, routes: [{path: /api, methods: [PUT], endpoint: api}, \
             {path: /lan, endpoint: lan}, {path: /plain, endpoint: plain}, {path: /note, respond: {status: 200}}]}, \
         api: {internal: true, cors: {origins: ['*']}}, \
         lan: {access: {allow_ips: [10.0.0.0/8]}, cors: {origins: ['*']}}",
    );
    let preflight = [("origin", "https://a"), ("access-control-request-method", "PUT")];
    assert_eq!(fixture.decide_as("OPTIONS a /api/orders", &preflight, None), "204");
    for path in ["/", "/lan", "/plain", "/note"] {
        assert_eq!(
            fixture.decide_as(&format!("OPTIONS a {path}"), &preflight, None),
            "403 access_denied",
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_stripped_prefix_is_restored_except_in_login_cookies() {
    let fixture = Fixture::new("a: {routes: [{path: /app, strip_prefix: true}]}");
    let mut live = Live::get("/app/", &[]);
    let mut response = ResponseHeader::build(302, None).unwrap();
    fixture.evaluate(&mut live, "a").await.unwrap();
    for (name, value) in
        [("location", "/login"), ("set-cookie", "piko_login.a.0=1; Path=/"), ("set-cookie", "id=1; Path=/")]
    {
        response.append_header(name, value).unwrap();
    }
    live.state.restore_prefix(&mut response, "app.example.com");
    assert_eq!(response.headers["location"], "/app/login");
    let cookies: Vec<_> = response.headers.get_all("set-cookie").iter().collect();
    assert_eq!(cookies, ["piko_login.a.0=1; Path=/", "id=1; Path=/app"]);
}
