//! Tests of the token cache. A guard that has seen a token must decide like one that has not.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::time::UNIX_EPOCH;

use arc_swap::ArcSwap;
use http::HeaderMap;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::*;
use crate::sign::{Signer, new_pair};
use crate::*;

const SECRET: &str = "the-secret-of-these-tests-0000000";
const TENANTS: [&str; 3] = ["", "acme", "other"];
const TOKENS: usize = 4;

#[derive(Debug, Clone)]
enum Step {
    /// A token, and the tenant that the request names.
    Request(usize, usize),
    /// For each `kid`, the key that is published under it.
    Publish([usize; 2]),
    Wait(u64),
    RevokeToken(usize),
    BlockSubject(usize),
    BlockTenant,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        24 => (0..TOKENS, 0..TENANTS.len()).prop_map(|(token, tenant)| Step::Request(token, tenant)),
        3 => [0..3_usize, 0..3_usize].prop_map(Step::Publish),
        3 => (0..2000_u64).prop_map(Step::Wait),
        1 => (0..TOKENS).prop_map(Step::RevokeToken),
        1 => (0..TOKENS).prop_map(Step::BlockSubject),
        1 => Just(Step::BlockTenant),
    ]
}

/// A token's key, whether it has a `kid` and an ID, its tenant, and whether it has the port's audience.
type Shape = (usize, bool, bool, usize, bool);

fn token(
    signers: &[Signer],
    index: usize,
    (key, has_kid, has_id, tenant, is_for_port): Shape,
    now: u64,
) -> String {
    let audience = if is_for_port { "port" } else { "tenant" };
    let mut claims = json!({ "sub": index.to_string(), "aud": audience, "exp": now + 3600, "piko": {} });
    if has_id {
        claims["jti"] = index.to_string().into();
    }
    if tenant > 0 {
        claims["piko"] = json!({ "tenant": TENANTS[tenant], "endpoints": ["a"] });
    }
    let kid = if has_kid { key.to_string() } else { String::new() };
    signers[key].sign(claims.as_object().unwrap(), Some(kid)).unwrap()
}

async fn compare(shapes: Vec<Shape>, steps: Vec<Step>) {
    let signers = [(); 3].map(|()| Signer::from_text(&new_pair("ES256").unwrap().private).unwrap());
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let tokens: Vec<_> =
        shapes.iter().enumerate().map(|(index, shape)| token(&signers, index, *shape, now)).collect();

    let jwks = JwksConfig { endpoint: format!("file://{}", file.path().display()), ..JwksConfig::default() };
    let port = AuthConfig { jwks, audience: "port".into(), ..AuthConfig::default() };
    // The tenant shares the port's key set, with other settings.
    let own = AuthConfig { audience: "tenant".into(), allow_all_endpoints: true, ..port.clone() };
    let verifier = Verifier::new(&port).unwrap().unwrap();
    let revocations = Arc::<ArcSwap<RevocationList>>::default();
    let keys = verifier.key_set().unwrap();
    let new_guard = || {
        let mut guard = Guard::for_clients(&port, [("acme".parse().unwrap(), &own)]).unwrap();
        guard.reuse_key_sets(&mut vec![keys.clone()]);
        guard.set_revocations(revocations.clone());
        guard
    };

    let revoke = |entry: Revocation| {
        let mut list = RevocationList::clone(&revocations.load());
        list.insert(Revocation { blocked_at: entry.names_holder().then_some(1), ..entry });
        revocations.store(Arc::new(list));
    };

    let guard = new_guard();
    let shown = |outcome: &dyn std::fmt::Debug| format!("{outcome:?}");
    for step in [Step::Publish([0, 1])].into_iter().chain(steps) {
        match step {
            Step::Request(index, tenant) => {
                let token = &tokens[index];
                let mut headers = HeaderMap::new();
                headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
                if tenant > 0 {
                    headers.insert(piko_wire::TENANT_ID, TENANTS[tenant].parse().unwrap());
                }
                assert_eq!(
                    shown(&guard.admit(&headers, None).await),
                    shown(&new_guard().admit(&headers, None).await)
                );
                let mut plain = Verifier::new(&port).unwrap().unwrap();
                plain.reuse_key_sets(&mut vec![keys.clone()]);
                let clock = || now as f64;
                assert_eq!(
                    shown(&verifier.check_at(token, clock).await),
                    shown(&plain.check_at(token, clock).await)
                );
            }
            Step::Publish(published) => {
                let set = [0, 1].map(|kid| {
                    let mut key = signers[published[kid]].key_set().unwrap()["keys"][0].take();
                    key["kid"] = kid.to_string().into();
                    key
                });
                std::fs::write(file.path(), json!({ "keys": set }).to_string()).unwrap();
                keys.check_file().await.unwrap();
            }
            Step::Wait(seconds) => now += seconds,
            Step::RevokeToken(index) => {
                revoke(Revocation::new(RevocationKind::Id, index.to_string(), now));
                revoke(Revocation::new(RevocationKind::Fingerprint, fingerprint(&tokens[index]), now));
            }
            Step::BlockSubject(index) => {
                revoke(Revocation::new(RevocationKind::Subject, index.to_string(), now))
            }
            Step::BlockTenant => revoke(Revocation::of_tenant("acme".parse().unwrap(), now)),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_cached_token_gets_the_decision_of_a_new_one(
        shapes in prop::collection::vec((0..2_usize, any::<bool>(), any::<bool>(), 0..3_usize, any::<bool>()), TOKENS),
        steps in prop::collection::vec(step(), 60),
    ) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(compare(shapes, steps));
    }
}

fn hmac() -> Verifier {
    let config = AuthConfig { hmac_secret_key: SECRET.to_owned().into(), ..AuthConfig::default() };
    Verifier::new(&config).unwrap().unwrap()
}

fn signed(secret: &str, claims: &Value) -> String {
    Signer::from_text(secret).unwrap().sign(claims.as_object().unwrap(), None).unwrap()
}

#[tokio::test]
async fn only_valid_tokens_enter_the_cache() {
    let verifier = hmac();
    let valid = signed(SECRET, &json!({}));
    let first = verifier.verify(&valid).await.unwrap();
    let second = verifier.verify(&valid).await.unwrap();
    assert!(std::ptr::eq(first.json(), second.json()), "parsed once");
    assert!(hmac().cache.get(&valid).is_none());
    for invalid in [signed(&SECRET.repeat(2), &json!({})), signed(SECRET, &json!({ "exp": 1 })), valid + "A"]
    {
        assert!(verifier.verify(&invalid).await.is_err() && verifier.cache.get(&invalid).is_none());
    }
}

#[tokio::test]
async fn the_limit_counts_parsed_claims() {
    let verifier = hmac();
    let token = signed(SECRET, &json!({ "many": vec![0; 4000] }));
    verifier.verify(&token).await.unwrap();
    let verified = verifier.cache.get(&token).unwrap();
    let cache = entries(MAX_BYTES);
    for hash in 0..1000 {
        cache.insert((0, hash), verified.clone());
    }
    assert!((cache.len() * 4000 * size_of::<Value>()) as u64 <= MAX_BYTES);
}
