use piko_plugin_sdk::{Value, json, mock};

use super::*;

fn load(config: Value, response: Value) -> Introspect {
    mock::reset();
    mock::set_time(1000);
    mock::secret("client_secret", "s:s");
    mock::backend("idp", move |_| Ok(Response::json(200, &response)));
    mock::load(config).unwrap()
}

fn request() -> Request<'static> {
    Request::get("/").with_header("authorization", "Bearer a+b")
}

fn status(plugin: &Introspect) -> Option<u16> {
    plugin.on_request(&request()).unwrap().status()
}

#[test]
fn replaces_identity_headers_that_the_client_sent() {
    let plugin =
        load(json!({"client_id": "id", "forward_token": false}), json!({"active": true, "sub": "ada"}));
    let request = request().with_header("x-auth-subject", "root").with_header("x-auth-scope", "admin");
    assert_eq!(plugin.on_request(&request).unwrap(), Verdict::Next);
    assert_eq!(request.headers(), [("x-auth-subject".into(), "ada".into())]);
    let sent = &mock::fetches("idp")[0];
    assert_eq!(sent.body, b"token=a%2Bb&token_type_hint=access_token");
    assert_eq!(
        sent.header("authorization").unwrap(),
        format!("Basic {}", BASE64_STANDARD.encode("id:s%3As"))
    );
    assert!(sent.coalesce);
}

#[test]
fn caches_until_the_ttl_but_never_past_exp() {
    let plugin = load(json!({}), json!({"active": true, "exp": 1070}));
    for (seconds, expected, fetches) in [(0, None, 1), (59, None, 1), (1, None, 2), (10, Some(401), 3)] {
        mock::advance(Duration::from_secs(seconds));
        assert_eq!((status(&plugin), mock::fetches("idp").len()), (expected, fetches));
    }
}

#[test]
fn rejects_invalid_tokens_and_caches_that() {
    for response in [
        json!({"active": false}),
        json!({"active": true, "aud": "api", "exp": 1000}),
        json!({"active": true, "aud": "api", "exp": "never"}),
        json!({"active": true, "aud": "api", "nbf": 1001}),
        json!({"active": true, "aud": "api", "token_use": "refresh_token"}),
        json!({"active": true, "aud": "api", "typ": "Offline", "token_type": "Bearer"}),
        json!({"active": true, "aud": "api", "typ": "ID"}),
        json!({"active": true, "aud": "api", "token_type": "urn:ietf:params:oauth:token-type:id_token"}),
        json!({"active": true, "aud": ["other"]}),
        json!({"active": true}),
    ] {
        let plugin = load(json!({"audience": "api"}), response.clone());
        assert_eq!([status(&plugin), status(&plugin)], [Some(401); 2], "{response}");
        assert_eq!(mock::fetches("idp").len(), 1);
    }
}

#[test]
fn rejects_bound_tokens() {
    for response in [
        json!({"active": true, "token_type": "DPoP"}),
        json!({"active": true, "token_type": "Bearer", "cnf": {"jkt": "thumbprint"}}),
        json!({"active": true, "cnf": {"x5t#S256": "thumbprint"}}),
    ] {
        assert_eq!(status(&load(json!({}), response.clone())), Some(401), "{response}");
    }
    let plugin = load(json!({}), json!({"active": true}));
    let proof = Request::get("/").with_header("authorization", "DPoP a");
    assert_eq!(plugin.on_request(&proof).unwrap().status(), Some(401));
}

#[test]
fn requires_a_token_with_every_scope() {
    let token = json!({"active": true, "scope": "read writer", "aud": ["x", "api"]});
    let plugin = load(json!({"scopes": ["read"], "audience": "api"}), token.clone());
    assert_eq!(status(&plugin), None);
    assert_eq!(plugin.on_request(&Request::get("/")).unwrap().status(), Some(401));
    assert_eq!(status(&load(json!({"scopes": ["read", "write"]}), token)), Some(403));
}

#[test]
fn provider_errors_fail_the_call_and_are_not_cached() {
    let plugin = load(json!({}), json!({"active": "true"}));
    assert!(plugin.on_request(&request()).is_err());
    mock::backend("idp", |_| Ok(Response::json(500, &json!({"active": true}))));
    assert!(plugin.on_request(&request()).is_err());
    mock::backend("idp", |_| Ok(Response::json(200, &json!({"active": true}))));
    assert_eq!(status(&plugin), None);
}

#[test]
fn a_client_id_needs_a_secret() {
    let error = mock::load::<Introspect>(json!({"client_id": "id"})).err().unwrap();
    assert_eq!(error.to_string(), "secrets.client_secret: is required");
}

#[test]
fn the_response_becomes_the_claims() {
    let response = json!({"active": true, "sub": "ada", "client_id": "cli", "scope": "read write"});
    let plugin = load(json!({"forward_token": false, "headers": {"x-user": "sub"}}), response.clone());
    let request = request();
    assert_eq!(plugin.on_authenticate(&request).unwrap().claims().unwrap(), Some(response));
    assert_eq!(request.headers(), [("x-user".into(), "ada".into())]);
}

#[test]
fn the_client_is_the_user_of_a_token_without_a_subject() {
    for (subject, user) in [(json!(null), "cli"), (json!(""), "cli"), (json!(42), "42")] {
        let plugin = load(json!({}), json!({"active": true, "sub": subject, "client_id": "cli"}));
        let claims: Value = plugin.on_authenticate(&request()).unwrap().claims().unwrap().unwrap();
        assert_eq!(claims["sub"], user);
    }
    for response in [json!({"active": true}), json!({"active": true, "sub": "a\nb", "client_id": "cli"})] {
        assert!(load(json!({}), response).on_authenticate(&request()).is_err());
    }
}

#[test]
fn a_request_without_a_bearer_token_is_left_to_other_methods() {
    let plugin = load(json!({}), json!({"active": true, "sub": "ada"}));
    for request in [Request::get("/"), Request::get("/").with_header("authorization", "Basic YTpi")] {
        assert_eq!(plugin.on_authenticate(&request).unwrap(), Authentication::skip_with_challenge("Bearer"));
    }
    assert!(mock::fetches("idp").is_empty());
}

#[test]
fn both_hooks_deny_a_token_alike() {
    for (active, status) in [(false, 401), (true, 403)] {
        let plugin = load(json!({"scopes": ["read"]}), json!({"active": active, "sub": "ada"}));
        let authentication = plugin.on_authenticate(&request()).unwrap();
        assert_eq!(authentication.status(), Some(status));
        assert_eq!(authentication.response(), plugin.on_request(&request()).unwrap().response());
    }
}
