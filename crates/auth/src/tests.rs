#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::HeaderMap;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use piko_wire::{EndpointKey, TenantId};
use serde_json::{Value, json};

use super::*;

/// 32 bytes each.
const SECRET: &str = "the-secret-of-these-tests-0000000";
const OTHER: &str = "another-secret-of-these-tests-000";

fn verifier(config: AuthConfig) -> Verifier {
    Verifier::new(&config).unwrap().unwrap()
}

fn hmac() -> AuthConfig {
    AuthConfig { hmac_secret_key: SECRET.to_owned().into(), ..AuthConfig::default() }
}

fn token(algorithm: Algorithm, secret: &str, claims: Value) -> String {
    let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
    jsonwebtoken::encode(&Header::new(algorithm), &claims, &key).unwrap()
}

fn endpoint(text: &str) -> EndpointKey {
    text.parse().unwrap()
}

fn tenant(id: &str) -> TenantId {
    id.parse().unwrap()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

#[tokio::test]
async fn hmac_tokens_of_all_sizes() {
    let verifier = verifier(hmac());
    for algorithm in [Algorithm::HS256, Algorithm::HS384, Algorithm::HS512] {
        let claims = json!({ "exp": now() + 60, "piko": { "endpoints": ["a"] }, "sub": "me" });
        let claims = verifier.verify(&token(algorithm, SECRET, claims)).await.unwrap();
        assert!(claims.permits(&endpoint("a")) && !claims.permits(&endpoint("b")));
        assert!(claims.remaining().unwrap() <= Duration::from_secs(60));
        assert_eq!(claims.json()["sub"], "me");
        assert_eq!(claims.json()["piko"]["endpoints"], json!(["a"]));
        let wrong = verifier.verify(&token(algorithm, OTHER, json!({}))).await;
        assert_eq!(wrong.unwrap_err(), Denied::Invalid);
    }
    let open = verifier.verify(&token(Algorithm::HS256, SECRET, json!({}))).await.unwrap();
    assert!(open.remaining().is_none());
}

#[tokio::test]
async fn expired_early_and_foreign_tokens() {
    let verify = async |config: AuthConfig, claims| {
        verifier(config).verify(&token(Algorithm::HS256, SECRET, claims)).await.map(drop)
    };
    assert_eq!(verify(hmac(), json!({ "exp": now() - 1 })).await, Err(Denied::Expired));
    assert_eq!(
        verify(hmac(), json!({ "exp": now() })).await,
        Err(Denied::Expired),
        "its tunnel would close immediately"
    );
    assert_eq!(verify(hmac(), json!({ "nbf": now() + 60 })).await, Err(Denied::Invalid));
    let strict = || AuthConfig { audience: "us".into(), issuer: "them".into(), ..hmac() };
    assert_eq!(verify(strict(), json!({ "aud": "us", "iss": "them" })).await, Ok(()));
    for claims in [json!({}), json!({ "aud": "us" }), json!({ "aud": "x", "iss": "them" })] {
        assert_eq!(verify(strict(), claims).await, Err(Denied::Invalid));
    }
    // Without a configured audience, any `aud` is accepted.
    assert_eq!(verify(hmac(), json!({ "aud": "us" })).await, Ok(()));
}

#[tokio::test]
async fn a_tunnel_may_outlive_its_token() {
    let config = AuthConfig { disable_disconnect_on_expiry: true, ..hmac() };
    let good = token(Algorithm::HS256, SECRET, json!({ "exp": now() + 60 }));
    assert_eq!(verifier(config).verify(&good).await.unwrap().remaining(), None);
}

#[tokio::test]
async fn a_token_does_not_choose_its_algorithm() {
    let public = include_str!("testdata/ec-public.pem");
    let config = AuthConfig { ecdsa_public_key: public.to_owned(), ..AuthConfig::default() };
    let verifier = verifier(config);
    // The public key used as an HMAC secret (CVE-2015-9235 and similar).
    let forged = token(Algorithm::HS256, public, json!({}));
    assert_eq!(verifier.verify(&forged).await.unwrap_err(), Denied::Invalid);
    let none = "eyJhbGciOiJub25lIn0.e30.";
    assert_eq!(verifier.verify(none).await.unwrap_err(), Denied::Invalid);
    let key = EncodingKey::from_ec_pem(include_bytes!("testdata/ec-private.pem")).unwrap();
    let good = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &json!({}), &key).unwrap();
    verifier.verify(&good).await.unwrap();
}

#[tokio::test]
async fn a_compressed_public_key_verifies_or_is_refused() {
    let public = include_str!("testdata/ec-public-compressed.pem");
    let config = AuthConfig { ecdsa_public_key: public.to_owned(), ..AuthConfig::default() };
    if cfg!(aws_lc) {
        let key = EncodingKey::from_ec_pem(include_bytes!("testdata/ec-private.pem")).unwrap();
        let good = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &json!({}), &key).unwrap();
        verifier(config).verify(&good).await.unwrap();
    } else {
        assert!(config.validate("auth").unwrap_err().message.contains("-conv_form uncompressed"));
    }
}

fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

#[tokio::test]
async fn token_header_precedence() {
    let guard = Guard::new(&hmac()).unwrap();
    let good = format!("bearer {}", token(Algorithm::HS256, SECRET, json!({})));
    let check = async |pairs: &[(&'static str, &str)]| guard.admit(&headers(pairs), None).await.map(drop);
    assert_eq!(check(&[("authorization", &good)]).await, Ok(()));
    assert_eq!(check(&[("x-piko-authorization", &good), ("authorization", "Basic eA==")]).await, Ok(()));
    let bad_first = [("x-piko-authorization", "Bearer x"), ("authorization", good.as_str())];
    assert_eq!(check(&bad_first).await, Err(Denied::Invalid));
    assert_eq!(check(&[("authorization", "Basic eA==")]).await, Err(Denied::Unsupported));
    assert_eq!(check(&[]).await, Err(Denied::Missing));
    let open = Guard::new(&AuthConfig::default()).unwrap();
    assert!(open.admit(&HeaderMap::new(), None).await.unwrap().claims.is_none());
}

#[tokio::test]
async fn endpoints_are_denied_by_default() {
    let check = async |claims: Value, allow_all_endpoints| {
        let verifier = verifier(AuthConfig { allow_all_endpoints, ..hmac() });
        let claims = verifier.verify(&token(Algorithm::HS256, SECRET, claims)).await?;
        Ok(["a", "b"].map(|name| claims.permits(&endpoint(name))))
    };
    for nothing in [
        json!({}),
        json!({ "piko": {} }),
        json!({ "piko": { "endpoints": [] } }),
        json!({ "piko": { "endpoints": null } }),
        json!({ "piko": { "endpoint": ["a"] } }),
        json!({ "piko": { "endpoints": ["*"] } }),
        json!({ "piko": { "endpoints": ["A"] } }),
        json!({ "piko": { "endpoints": ["a"], "methods": ["GET"] } }),
        json!({ "endpoints": ["a"] }),
        json!({ "Piko": { "endpoints": ["a"] } }),
    ] {
        assert_eq!(check(nothing.clone(), false).await, Ok([false, false]), "{nothing}");
    }
    for malformed in [
        json!({ "piko": null }),
        json!({ "piko": ["a"] }),
        json!({ "piko": { "endpoints": "a" } }),
        json!({ "piko": { "endpoints": ["a"], "tenant": null } }),
        json!({ "piko": { "endpoints": ["a"], "tenant": "a/b" } }),
    ] {
        assert_eq!(check(malformed.clone(), true).await, Err(Denied::Invalid), "{malformed}");
    }
    // `allow_all_endpoints` matches Piko's behavior. An explicit list still restricts the token.
    for all in [
        json!({}),
        json!({ "piko": {} }),
        json!({ "piko": { "endpoints": null } }),
        json!({ "piko": { "endpoint": ["a"] } }),
    ] {
        assert_eq!(check(all.clone(), true).await, Ok([true, true]), "{all}");
    }
    assert_eq!(check(json!({ "piko": { "endpoints": ["a"] } }), true).await, Ok([true, false]));
}

#[tokio::test]
async fn token_is_scoped_to_its_tenant() {
    let verifier = verifier(AuthConfig { allow_all_endpoints: true, ..hmac() });
    let good = async |claims: Value| {
        let claims = verifier.verify(&token(Algorithm::HS256, SECRET, claims)).await.unwrap();
        ["a", "acme/a", "other/a"].map(|name| claims.permits(&endpoint(name)))
    };
    assert_eq!(good(json!({ "piko": { "endpoints": ["a"] } })).await, [true, false, false]);
    assert_eq!(good(json!({})).await, [true, false, false], "all endpoints, but of its tenant");
    let acme = json!({ "piko": { "endpoints": ["a"], "tenant": "acme" } });
    assert_eq!(good(acme).await, [false, true, false]);
    let both = json!({ "piko": { "endpoints": ["a"], "tenant": "acme", "tenants": ["other"] } });
    assert_eq!(good(both).await, [false, true, true]);
    assert_eq!(good(json!({ "piko": { "endpoints": ["acme/a"] } })).await, [false; 3]);
}

#[tokio::test]
async fn agents_authenticate_with_tenant_keys() {
    let auth =
        |secret: &str| AuthConfig { hmac_secret_key: secret.to_owned().into(), ..AuthConfig::default() };
    let of_a = auth("the-secret-of-tenant-a-0000000000");
    let of_b = auth("the-secret-of-tenant-b-0000000000");
    let guard = Guard::for_agents(&hmac(), [(tenant("a"), &of_a), (tenant("b"), &of_b)]).unwrap();
    let check = async |id: Option<&str>, auth: &AuthConfig, claims: Value| {
        let token = format!("Bearer {}", token(Algorithm::HS256, auth.hmac_secret_key.expose(), claims));
        let mut pairs = vec![("authorization", token.as_str())];
        pairs.extend(id.map(|id| ("x-piko-tenant-id", id)));
        let admitted = guard.admit(&headers(&pairs), None).await?;
        assert_eq!(admitted.tenant.as_ref().map(TenantId::as_str), id);
        Ok(["x", "a/x", "b/x"].map(|name| admitted.permits(&endpoint(name))))
    };
    let x = || json!({ "piko": { "endpoints": ["x"] } });
    assert_eq!(check(Some("a"), &of_a, x()).await, Ok([false, true, false]));
    assert_eq!(check(Some("b"), &of_b, x()).await, Ok([false, false, true]));
    assert_eq!(check(Some("a"), &of_b, x()).await, Err(Denied::Invalid));
    assert_eq!(check(Some("c"), &of_a, x()).await, Err(Denied::UnknownTenant));
    assert_eq!(check(Some("a/b"), &of_a, x()).await, Err(Denied::UnknownTenant));
    // Once there are tenants, the port's shared key is not accepted.
    assert_eq!(check(None, &hmac(), x()).await, Err(Denied::UnknownTenant));
    // A tenant's key is valid only for that tenant, whatever the token claims.
    let foreign = json!({ "piko": { "endpoints": ["x"], "tenant": "b" } });
    assert_eq!(check(Some("a"), &of_a, foreign).await, Err(Denied::Invalid));
    let further = json!({ "piko": { "endpoints": ["x"], "tenants": ["b"] } });
    assert_eq!(check(Some("a"), &of_a, further).await, Ok([false, true, false]));
}

#[tokio::test]
async fn client_tenant_comes_from_header_domain_or_token() {
    let own = AuthConfig { hmac_secret_key: OTHER.to_owned().into(), ..AuthConfig::default() };
    let guard = Guard::for_clients(&hmac(), [(tenant("own"), &own)]).unwrap();
    let admit = async |secret: &str, piko: Value, header: Option<&str>, domain: Option<&str>| {
        let token = format!("Bearer {}", token(Algorithm::HS256, secret, json!({ "piko": piko })));
        let mut pairs = vec![("authorization", token.as_str())];
        pairs.extend(header.map(|id| ("x-piko-tenant-id", id)));
        let admitted = guard.admit(&headers(&pairs), domain.map(tenant).as_ref()).await?;
        let key = EndpointKey { tenant: admitted.tenant.clone(), endpoint: "x".parse().unwrap() };
        Ok((key.to_string(), admitted.permits(&key)))
    };
    let routed = |to: &str, permitted| Ok((to.to_owned(), permitted));
    let plain = || json!({ "endpoints": ["x"] });
    assert_eq!(admit(SECRET, plain(), None, None).await, routed("x", true));
    assert_eq!(admit(SECRET, plain(), None, Some("acme")).await, routed("acme/x", false));
    assert_eq!(admit(SECRET, plain(), Some("acme"), None).await, Err(Denied::UnknownTenant));
    let acme = || json!({ "endpoints": ["x"], "tenant": "acme", "tenants": ["other"] });
    assert_eq!(admit(SECRET, acme(), None, None).await, routed("acme/x", true));
    assert_eq!(admit(SECRET, acme(), None, Some("other")).await, routed("other/x", true));
    assert_eq!(admit(SECRET, acme(), Some("acme"), Some("other")).await, routed("acme/x", true));
    assert_eq!(admit(SECRET, acme(), Some("third"), None).await, Err(Denied::UnknownTenant));
    // A tenant with its own keys accepts no other tokens, and its tokens are valid nowhere else.
    assert_eq!(admit(OTHER, plain(), None, Some("own")).await, routed("own/x", true));
    assert_eq!(admit(OTHER, plain(), Some("own"), None).await, routed("own/x", true));
    let claimed = json!({ "endpoints": ["x"], "tenant": "own" });
    assert_eq!(admit(SECRET, claimed.clone(), None, Some("own")).await, Err(Denied::Invalid));
    assert_eq!(
        admit(SECRET, claimed, None, None).await,
        Err(Denied::Invalid),
        "claiming the tenant is not enough"
    );
    assert_eq!(admit(OTHER, plain(), None, None).await, Err(Denied::Invalid));
    let further = token(
        Algorithm::HS256,
        SECRET,
        json!({ "piko": { "endpoints": ["x"], "tenants": ["own", "acme"] } }),
    );
    let admitted =
        guard.admit(&headers(&[("authorization", &format!("Bearer {further}"))]), None).await.unwrap();
    let permitted = ["x", "acme/x", "own/x"].map(|name| admitted.permits(&endpoint(name)));
    assert_eq!(permitted, [true, true, false], "a plugin cannot route past a tenant's keys");

    // An open port does not trust the tenant header; only the domain selects the tenant.
    let open = Guard::for_clients(&AuthConfig::default(), [(tenant("own"), &own)]).unwrap();
    let named = open.admit(&headers(&[("x-piko-tenant-id", "acme")]), None).await;
    assert_eq!(named.map(drop), Err(Denied::UnknownTenant));
    let by_domain = open.admit(&HeaderMap::new(), Some(&tenant("acme"))).await.unwrap();
    assert!(by_domain.permits(&endpoint("acme/x")) && !by_domain.permits(&endpoint("x")));
    assert!(!by_domain.permits(&endpoint("own/x")), "a plugin cannot route past a tenant's keys");
    let own = open.admit(&HeaderMap::new(), Some(&tenant("own"))).await;
    assert_eq!(own.map(drop), Err(Denied::Missing));
}

#[tokio::test]
async fn consumed_token_header_is_reported() {
    let good = format!("Bearer {}", token(Algorithm::HS256, SECRET, json!({})));
    let consumed_header = async |auth: AuthConfig, pairs: &[(&'static str, &str)]| {
        let admitted = Guard::new(&auth).unwrap().admit(&headers(pairs), None).await.unwrap();
        admitted.consumed_header.map(|name| name.to_string())
    };
    assert_eq!(consumed_header(hmac(), &[("authorization", &good)]).await.unwrap(), "authorization");
    let both = [("authorization", "Basic eA=="), ("x-piko-authorization", good.as_str())];
    assert_eq!(consumed_header(hmac(), &both).await.unwrap(), "x-piko-authorization");
    let forward = AuthConfig { forward_authorization: true, ..hmac() };
    assert_eq!(consumed_header(forward, &[("authorization", &good)]).await, None);
    assert_eq!(consumed_header(AuthConfig::default(), &[("authorization", &good)]).await, None);
}

#[test]
fn invalid_key_errors_name_the_config_key() {
    let check = |auth: AuthConfig| auth.validate("proxy.auth").unwrap_err();
    let jwks = |endpoint: &str| JwksConfig { endpoint: endpoint.to_owned(), ..JwksConfig::default() };
    let ftp = check(AuthConfig { jwks: jwks("ftp://host/jwks"), ..AuthConfig::default() });
    assert_eq!(ftp.key, "proxy.auth.jwks.endpoint");
    assert!(ftp.message.contains("unsupported scheme: ftp"), "{ftp:?}");
    for path in ["Keys.json", "./keys.json", "../my keys/set.json"] {
        let missing = check(AuthConfig { jwks: jwks(&format!("file://{path}")), ..AuthConfig::default() });
        assert!(missing.message.starts_with(&format!("cannot find the file {path};")), "{missing:?}");
    }
    for url in ["file://me:hunter2@host/keys", "file://host/keys?token=hunter2", "file://host/keys#hunter2"] {
        let missing = check(AuthConfig { jwks: jwks(url), ..AuthConfig::default() });
        assert!(missing.message.starts_with("cannot find the file that it names;"), "{missing:?}");
    }
    let both = check(AuthConfig { jwks: jwks("file:///keys"), ..hmac() });
    assert!(both.message.contains("another key"), "{both:?}");
    let pem = check(AuthConfig { rsa_public_key: "no key".into(), ..AuthConfig::default() });
    assert!(pem.key.ends_with("rsa_public_key") && pem.message.contains("PEM"), "{pem:?}");
    let short = check(AuthConfig { hmac_secret_key: "a".repeat(31).into(), ..AuthConfig::default() });
    assert!(short.key.ends_with("hmac_secret_key") && short.message.contains("32"), "{short:?}");
    assert!(!short.message.contains("aaa"), "{short:?}");
    let rsa = |pem: &str| AuthConfig { rsa_public_key: pem.to_owned(), ..AuthConfig::default() };
    let short = check(rsa(include_str!("testdata/rsa-1024-public.pem")));
    assert!(short.key.ends_with("rsa_public_key") && short.message.contains("1024 bits"), "{short:?}");
    assert_eq!(rsa(include_str!("testdata/rsa-public.pem")).validate("x"), Ok(()));
}

#[tokio::test]
async fn weak_keys_need_an_explicit_opt_in() {
    let secret = AuthConfig { hmac_secret_key: "short".to_owned().into(), ..AuthConfig::default() };
    let rsa_public_key = include_str!("testdata/rsa-1024-public.pem").to_owned();
    for config in [secret.clone(), AuthConfig { rsa_public_key, ..AuthConfig::default() }] {
        let refused = config.validate("auth").unwrap_err();
        assert!(refused.message.contains("allow_weak_keys: true"), "{refused:?}");
        assert_eq!(AuthConfig { allow_weak_keys: true, ..config }.validate("auth"), Ok(()));
    }
    let verifier = verifier(AuthConfig { allow_weak_keys: true, ..secret });
    assert!(verifier.verify(&token(Algorithm::HS256, "short", json!({}))).await.is_ok());
    for wrong in ["other", crate::fuzz::EMPTY_SECRET] {
        let forged = verifier.verify(&token(Algorithm::HS256, wrong, json!({}))).await;
        assert_eq!(forged.unwrap_err(), Denied::Invalid);
    }
}

#[tokio::test]
async fn leeway_tolerates_clock_skew() {
    let verify = async |leeway: Option<u64>, claims| {
        let config = AuthConfig { leeway: leeway.map(piko_units::HumanDuration::secs), ..hmac() };
        verifier(config).verify(&token(Algorithm::HS256, SECRET, claims)).await
    };
    assert!(verify(None, json!({ "nbf": now() + 5 })).await.is_ok());
    assert_eq!(verify(None, json!({ "exp": now() - 1 })).await.unwrap_err(), Denied::Expired);
    assert!(verify(Some(600), json!({ "nbf": now() + 300 })).await.is_ok());
    assert_eq!(verify(Some(600), json!({ "nbf": now() + 1200 })).await.unwrap_err(), Denied::Invalid);
    assert_eq!(verify(Some(600), json!({ "exp": now() - 601 })).await.unwrap_err(), Denied::Expired);
    let within_leeway = verify(Some(600), json!({ "exp": now() - 10 })).await.unwrap();
    assert!(within_leeway.remaining().unwrap() > Duration::ZERO, "its tunnel would close at once");
}

#[test]
fn token_grants_hosts_and_ports() {
    let claims = |ports: Value| {
        let payload = json!({ "piko": { "endpoints": ["db"], "hosts": ["a.test"], "ports": ports } });
        serde_json::from_value::<crate::claims::Payload>(payload)
            .unwrap()
            .claims(crate::claims::ClaimsContext::default())
    };
    let listed = claims(json!([15432, "15000-15099", "junk"]));
    assert!(listed.permits(&endpoint("db")));
    assert_eq!(listed.hosts(), ["a.test"]);
    assert!(listed.permits_port(15432, false) && listed.permits_port(15099, true));
    assert!(!listed.permits_port(15100, true));
    let automatic = claims(json!(["auto"]));
    assert!(automatic.permits_port(15100, true) && !automatic.permits_port(15100, false));
}
