//! Tests of naming the user and choosing the agent, against the mock.

use piko_plugin_sdk::*;

struct Users;

#[plugin]
impl Plugin for Users {
    const AUTHENTICATE_REPLACES_REQUEST: bool = true;

    fn new(_: &Config) -> Result<Self> {
        Ok(Users)
    }

    fn on_authenticate(&self, request: &Request) -> Result<Authentication> {
        match request.header("x-user").as_deref() {
            None => Ok(Authentication::skip_with_challenge("User")),
            Some("ada") => Authentication::allow(&json!({"sub": "ada"})),
            Some(_) => Ok(Response::text(401, "unknown user\n").into()),
        }
    }
}

#[test]
fn reports_the_authenticate_hook() {
    assert_eq!(Users::HOOKS, Hooks::empty());
    assert_eq!(Users::MORE_HOOKS, ["on-authenticate"]);
}

#[test]
fn authentication_allows_skips_or_denies() {
    let skipped = Users.on_authenticate(&Request::get("/")).unwrap();
    assert_eq!(skipped, Authentication::Skip(Some("User".into())));
    assert_eq!(skipped.status(), None);

    let allowed = Users.on_authenticate(&Request::get("/").with_header("x-user", "ada")).unwrap();
    assert_eq!(allowed, Authentication::allow_json(r#"{"sub":"ada"}"#));
    assert_eq!(allowed.claims().unwrap(), Some(json!({"sub": "ada"})));

    let denied = Users.on_authenticate(&Request::get("/").with_header("x-user", "eve")).unwrap();
    assert_eq!(denied.status(), Some(401));
    assert_eq!(denied.claims::<Value>().unwrap(), None);
}

#[test]
fn the_token_needs_a_grant() {
    let request = Request::get("/").with_claims(&json!({"sub": "ada"}));
    assert_eq!(request.token(), None);
    assert_eq!(request.with_token("a.b.c").token().unwrap(), "a.b.c");
}

#[test]
fn a_change_of_endpoint_clears_the_chosen_upstream() {
    let request = Request::get("/").with_endpoint("a");
    let id = ResponseHead::new(200).with_upstream("agent-1").upstream().unwrap();
    request.set_upstream(&id, true).unwrap();
    request.set_endpoint("a").unwrap();
    assert_eq!(request.chosen_upstream(), Some((id, true)));
    request.set_endpoint("b").unwrap();
    assert_eq!(request.chosen_upstream(), None);
}

#[test]
fn rejects_a_malformed_upstream_id() {
    for id in ["", "a.b", "a b", &"a".repeat(33)] {
        let error = Request::get("/").set_upstream(id, false).unwrap_err();
        assert_eq!(error.kind, EditErrorKind::InvalidValue, "{id}");
    }
}

#[test]
fn lists_upstream_ids_in_order() {
    mock::upstream_ids("a", &["two", "one"]);
    assert_eq!(router::upstream_ids("a"), ["one", "two"]);
    assert_eq!(router::upstreams("a"), 2);
    assert!(router::upstream_ids("b").is_empty());
}
