//! Tests of key set parsing, refresh and outages.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use piko_units::HumanDuration;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::key_set::{self, MIN_RSA_BITS};
use crate::*;

const EC: &[u8] = include_bytes!("../testdata/ec-private.pem");
const RSA: &[u8] = include_bytes!("../testdata/rsa-private.pem");

/// The test key `ec`, `rsa` or `rsa-1024` as a JWK, with the overrides in `more`.
fn jwk(name: &str, kid: &str, more: Value) -> Value {
    let all: Value = serde_json::from_str(include_str!("../testdata/keys.json")).unwrap();
    let mut key = all[name].clone();
    key["kid"] = kid.into();
    for (name, value) in more.as_object().unwrap() {
        key[name] = value.clone();
    }
    key
}

fn signed(kid: &str, algorithm: Algorithm, key: &EncodingKey) -> String {
    let header = Header { kid: Some(kid.to_owned()), ..Header::new(algorithm) };
    jsonwebtoken::encode(&header, &json!({}), key).unwrap()
}

fn ec(kid: &str) -> String {
    signed(kid, Algorithm::ES256, &EncodingKey::from_ec_pem(EC).unwrap())
}

fn rsa(kid: &str, algorithm: Algorithm) -> String {
    signed(kid, algorithm, &EncodingKey::from_rsa_pem(RSA).unwrap())
}

/// A key set file, a verifier that uses it, and its refresh task.
struct KeySetFile {
    _dir: tempfile::TempDir,
    path: PathBuf,
    verifier: Arc<Verifier>,
    _refresh_task: AbortOnDropHandle<()>,
}

fn config(path: &Path) -> AuthConfig {
    let endpoint = format!("file://{}", path.display());
    AuthConfig { jwks: JwksConfig { endpoint, ..JwksConfig::default() }, ..AuthConfig::default() }
}

impl KeySetFile {
    fn start(keys: Value) -> KeySetFile {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("jwks.json");
        let verifier = Arc::new(Verifier::new(&config(&path)).unwrap().unwrap());
        let refresh_task = tokio::spawn(verifier.key_set().unwrap().keep(CancellationToken::new(), || {}));
        let published =
            KeySetFile { _dir: dir, path, verifier, _refresh_task: AbortOnDropHandle::new(refresh_task) };
        if !keys.is_null() {
            published.publish(keys);
        }
        published
    }

    fn publish(&self, keys: Value) {
        std::fs::write(&self.path, json!({ "keys": keys }).to_string()).unwrap();
    }

    async fn verify(&self, token: &str) -> Result<(), Denied> {
        self.verifier.verify(token).await.map(drop)
    }

    /// Waits until verifying `token` gives `expected`. The paused clock advances only while all tasks are idle.
    async fn wait_for(&self, token: &str, expected: Result<(), Denied>, within: Duration) {
        let wait_for = async {
            while self.verify(token).await != expected {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let became = tokio::time::timeout(within, wait_for).await;
        assert!(became.is_ok(), "not {expected:?} within {within:?}");
    }
}

/// Advances time one second at a time, so the refresh task can run its real file reads.
async fn wait(seconds: u64) {
    for _ in 0..seconds {
        tokio::time::sleep(Duration::from_secs(1)).await;
        tokio::task::yield_now().await;
    }
}

#[test]
fn only_strong_public_keys_are_accepted() {
    let oct = |k: &str| json!({ "kty": "oct", "kid": "oct", "k": k });
    let accepted_in_set = |key: Value| {
        let set = json!({ "keys": [jwk("ec", "always", json!({})), key] }).to_string();
        key_set::parse(set.as_bytes(), MIN_RSA_BITS).unwrap().len() == 2
    };
    for good in [
        jwk("rsa", "k", json!({})),
        jwk("rsa", "", json!({})),
        jwk("rsa", "k", json!({ "alg": "RS384", "use": "sig" })),
        jwk("ec", "k", json!({ "alg": "ES256", "key_ops": ["verify"] })),
    ] {
        assert!(accepted_in_set(good.clone()), "{good}");
    }
    for bad in [
        // Anyone who reads a published secret could forge tokens.
        oct("MDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDA"),
        oct(""),
        jwk("rsa-1024", "k", json!({})),
        json!({ "kty": "RSA", "kid": "k", "n": "AA", "e": "AQAB" }),
        jwk("ec", "k", json!({ "crv": "P-521" })),
        jwk("ec", "k", json!({ "alg": "ES384" })),
        jwk("ec", "k", json!({ "alg": "RS256" })),
        jwk("rsa", "k", json!({ "alg": "HS256" })),
        jwk("rsa", "k", json!({ "use": "enc" })),
        jwk("rsa", "k", json!({ "key_ops": ["encrypt"] })),
        json!({ "kty": "of a later time", "kid": "x" }),
        json!(7),
    ] {
        assert!(!accepted_in_set(bad.clone()), "{bad}");
    }
}

#[test]
fn set_without_usable_keys_is_an_error() {
    for set in
        [json!({ "keys": [] }), json!({ "keys": [jwk("rsa-1024", "k", json!({}))] }), json!({}), json!([])]
    {
        assert!(key_set::parse(set.to_string().as_bytes(), MIN_RSA_BITS).is_err(), "{set}");
    }
    assert!(key_set::parse(b"<html>", MIN_RSA_BITS).is_err());
}

#[tokio::test(start_paused = true)]
async fn kid_selects_key_and_key_restricts_algorithms() {
    let keys = json!([jwk("ec", "ec", json!({})), jwk("rsa", "rsa", json!({ "alg": "RS384" }))]);
    let published = KeySetFile::start(keys);
    published.wait_for(&ec("ec"), Ok(()), Duration::from_secs(1)).await;
    assert_eq!(published.verify(&rsa("rsa", Algorithm::RS384)).await, Ok(()));
    assert_eq!(published.verify(&rsa("rsa", Algorithm::RS256)).await, Err(Denied::Invalid));
    assert_eq!(published.verify(&rsa("ec", Algorithm::RS256)).await, Err(Denied::Invalid));
    // A public key as an HMAC secret.
    let public = EncodingKey::from_secret(include_bytes!("../testdata/ec-public.pem")).unwrap();
    assert_eq!(published.verify(&signed("ec", Algorithm::HS256, &public)).await, Err(Denied::Invalid));
    let nameless = jsonwebtoken::encode(
        &Header::new(Algorithm::ES256),
        &json!({}),
        &EncodingKey::from_ec_pem(EC).unwrap(),
    );
    assert_eq!(published.verify(&nameless.unwrap()).await, Ok(()), "one key fits its algorithm");
}

#[tokio::test(start_paused = true)]
async fn requests_fail_fast_until_first_fetch_succeeds() {
    let published = KeySetFile::start(Value::Null);
    for _ in 0..3 {
        let before = tokio::time::Instant::now();
        assert_eq!(published.verify(&ec("one")).await, Err(Denied::KeysUnavailable));
        assert_eq!(before.elapsed(), Duration::ZERO);
        wait(1).await;
    }
    published.publish(json!([jwk("ec", "one", json!({}))]));
    published.wait_for(&ec("one"), Ok(()), 2 * jwks::MIN_FETCH_INTERVAL).await;
}

#[tokio::test(start_paused = true)]
async fn cached_keys_survive_outage_until_stale() {
    let published = KeySetFile::start(json!([jwk("ec", "one", json!({}))]));
    published.wait_for(&ec("one"), Ok(()), Duration::from_secs(1)).await;
    published.publish(json!([]));
    wait(2 * 3600).await;
    assert_eq!(published.verify(&ec("one")).await, Ok(()), "an empty set is ignored");
    std::fs::remove_file(&published.path).unwrap();
    wait(3600).await;
    let before = tokio::time::Instant::now();
    assert_eq!(published.verify(&ec("one")).await, Ok(()), "cached keys stay valid");
    assert_eq!(before.elapsed(), Duration::ZERO, "requests do not wait for the source");
    tokio::time::sleep(Duration::from_secs(71 * 3600)).await;
    assert_eq!(published.verify(&ec("one")).await, Err(Denied::KeysUnavailable), "stale keys expire");
    published.publish(json!([jwk("ec", "one", json!({}))]));
    published.wait_for(&ec("one"), Ok(()), 2 * jwks::MIN_FETCH_INTERVAL).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_successful_fetch_ends_the_trust_in_a_key() {
    let published = KeySetFile::start(json!([jwk("ec", "one", json!({}))]));
    published.wait_for(&ec("one"), Ok(()), Duration::from_secs(1)).await;
    let claims = published.verifier.verify(&ec("one")).await.unwrap();
    std::fs::remove_file(&published.path).unwrap();
    tokio::time::sleep(Duration::from_secs(74 * 3600)).await;
    assert_eq!(published.verify(&ec("one")).await, Err(Denied::KeysUnavailable));
    assert!(published.verifier.trusts(&claims));
    published.publish(json!([jwk("rsa", "two", json!({}))]));
    published.wait_for(&ec("one"), Err(Denied::Invalid), Duration::from_secs(120)).await;
    assert!(!published.verifier.trusts(&claims));
}

#[tokio::test]
async fn an_expired_token_that_keeps_its_connection_outlives_its_key_in_the_set() {
    let dir = tempfile::tempdir().unwrap();
    let load = async |name: &str, key: &str, verifier: Option<Verifier>| {
        let path = dir.path().join(name);
        std::fs::write(&path, json!({ "keys": [jwk(key, "", json!({}))] }).to_string()).unwrap();
        let config = AuthConfig { disable_disconnect_on_expiry: true, ..config(&path) };
        let verifier = verifier.unwrap_or_else(|| Verifier::new(&config).unwrap().unwrap());
        let keys = verifier.key_set().unwrap();
        keys.install(keys.fetch().await.unwrap());
        verifier
    };
    let verifier = load("keys.json", "ec", None).await;
    let admit = async |exp: u64| {
        let key = EncodingKey::from_ec_pem(EC).unwrap();
        let token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &json!({ "exp": exp }), &key);
        verifier.check_at(&token.unwrap(), || 0.0).await.unwrap()
    };
    let expired = admit(1).await;
    let current = admit(u32::MAX.into()).await;

    let rotated = load("keys.json", "rsa", Some(verifier)).await;
    assert!(rotated.trusts(&expired));
    assert!(!rotated.trusts(&current));
    assert!(!load("other.json", "rsa", None).await.trusts(&expired), "the operator has replaced the set");
}

/// Every reload creates new guards, whether or not their configuration changed.
#[tokio::test(start_paused = true)]
async fn a_reload_while_the_source_is_down_loses_no_keys() {
    let published = KeySetFile::start(json!([jwk("ec", "one", json!({}))]));
    published.wait_for(&ec("one"), Ok(()), Duration::from_secs(1)).await;
    std::fs::remove_file(&published.path).unwrap();
    let known = published.verifier.key_set().unwrap();
    let same = config(&published.path);
    let mut longer = same.clone();
    longer.jwks.stale_ttl = HumanDuration::secs(1_000_000);
    for (config, is_known) in [(same, true), (longer, false)] {
        let mut guard = Guard::new(&config).unwrap();
        guard.reuse_key_sets(&mut vec![known.clone()]);
        let set = guard.key_sets().next().unwrap();
        assert_eq!(Arc::ptr_eq(&set, &known), is_known, "one task fetches for both");
        assert!(set.keys(Some("one")).await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn bogus_kid_does_not_block_key_rotation() {
    let published = KeySetFile::start(json!([jwk("ec", "one", json!({}))]));
    published.wait_for(&ec("one"), Ok(()), Duration::from_secs(1)).await;
    wait(60).await;
    // Long after the last fetch, the first token with a rotated key is accepted.
    published.publish(json!([jwk("ec", "two", json!({}))]));
    published.wait_for(&ec("two"), Ok(()), Duration::from_millis(1)).await;
    assert_eq!(published.verify(&ec("one")).await, Err(Denied::Invalid), "withdrawn");
    // A bogus `kid` triggers a rate-limited fetch. A key published right after it is found by the next fetch, which the
    // request waits for.
    assert_eq!(published.verify(&ec("made-up")).await, Err(Denied::Invalid));
    published.publish(json!([jwk("ec", "three", json!({}))]));
    assert_eq!(published.verify(&ec("three")).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn fetches_respect_min_interval() {
    let published = KeySetFile::start(json!([jwk("ec", "one", json!({}))]));
    published.wait_for(&ec("one"), Ok(()), Duration::from_secs(1)).await;
    let set = published.verifier.key_set().unwrap();
    let mut fetches = set.fetches();
    fetches.borrow_and_update();
    let bogus = ec("made-up");
    let start = tokio::time::Instant::now();
    let mut seen = 0;
    for _ in 0..20 {
        let requests = (0..10).map(|_| published.verify(&bogus));
        let results = futures_util::future::join_all(requests).await;
        assert!(results.iter().all(|result| *result == Err(Denied::Invalid)));
        seen += u128::from(fetches.has_changed().unwrap());
        fetches.borrow_and_update();
    }
    // Each round ends with a fetch.
    let max = start.elapsed().as_millis() / jwks::MIN_FETCH_INTERVAL.as_millis() + 1;
    assert!((1..=max).contains(&seen), "{seen} fetches in {:?}", start.elapsed());
}

#[test]
fn url_credentials_are_not_logged() {
    let endpoint = "https://user:password@keys.example.com/set.json?token=secret".to_owned();
    let config = JwksConfig { endpoint, ..JwksConfig::default() };
    assert_eq!(jwks::Jwks::new(&config, MIN_RSA_BITS).unwrap().name(), "https://keys.example.com/set.json");
}

/// Signs with the RSA test key under any header, including those that jsonwebtoken's `Header` cannot hold.
fn with_header(header: Value) -> String {
    use base64::Engine as _;
    let encode = |part: Value| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(part.to_string());
    let algorithm = serde_json::from_value(header["alg"].clone()).unwrap();
    let input = format!("{}.{}", encode(header), encode(json!({})));
    let key = EncodingKey::from_rsa_pem(RSA).unwrap();
    format!("{input}.{}", jsonwebtoken::crypto::sign(input.as_bytes(), &key, algorithm).unwrap())
}

async fn accepts(keys: Value, header: Value) -> bool {
    let set = json!({ "keys": keys }).to_string();
    let verifier = Verifier::from_key_set(set.as_bytes(), &AuthConfig::default()).unwrap();
    verifier.verify(&with_header(header)).await.is_ok()
}

#[tokio::test]
async fn unknown_header_parameters_are_ignored_unless_critical() {
    let keys = || json!([jwk("rsa", "k", json!({}))]);
    for extra in [json!(1_700_000_000), json!(true), json!({ "a": [1] }), Value::Null] {
        let header = json!({ "alg": "RS256", "kid": "k", "oiat": extra });
        assert!(accepts(keys(), header.clone()).await, "{header}");
        assert_eq!(crate::sign::read(&with_header(header.clone())).unwrap().header, header);
    }
    assert!(!accepts(keys(), json!({ "alg": "RS256", "kid": "k", "crit": ["oiat"], "oiat": 1 })).await);
}

#[tokio::test]
async fn every_key_under_one_kid_is_kept() {
    let keys = || {
        let rsa = |alg| jwk("rsa", "k", json!({ "alg": alg }));
        json!([rsa("RS256"), rsa("PS256"), jwk("ec", "k", json!({}))])
    };
    for (alg, accepted) in [("RS256", true), ("PS256", true), ("RS384", false)] {
        assert_eq!(accepts(keys(), json!({ "alg": alg, "kid": "k" })).await, accepted, "{alg}");
    }
}

#[tokio::test]
async fn kid_is_optional_in_tokens_and_keys() {
    let keys = |count: usize| (0..count).map(|n| jwk("rsa", &format!("k{n}"), json!({}))).collect::<Value>();
    assert!(accepts(keys(1), json!({ "alg": "RS256" })).await);
    assert!(!accepts(keys(5), json!({ "alg": "RS256" })).await, "too many keys to try");
    assert!(!accepts(keys(1), json!({ "alg": "RS256", "kid": "other" })).await);
    assert!(accepts(json!([jwk("rsa", "", json!({}))]), json!({ "alg": "RS256", "kid": "k" })).await);
}

#[tokio::test]
async fn padded_key_material_is_accepted() {
    let mut key = jwk("rsa", "k", json!({}));
    key["n"] = format!("{}==", key["n"].as_str().unwrap().replace('-', "+").replace('_', "/")).into();
    assert!(accepts(json!([key]), json!({ "alg": "RS256", "kid": "k" })).await);
}

#[test]
fn small_rsa_keys_last_only_as_long_as_allow_weak_keys() {
    let strict = config(&std::env::temp_dir().join("jwks.json"));
    let weak = AuthConfig { allow_weak_keys: true, ..strict.clone() };
    let set = json!({ "keys": [jwk("rsa-1024", "old", json!({}))] }).to_string();
    assert!(Verifier::from_key_set(set.as_bytes(), &strict).is_err());
    assert!(Verifier::from_key_set(set.as_bytes(), &weak).is_ok());

    let key_set = |config: &AuthConfig| Verifier::new(config).unwrap().unwrap().key_set().unwrap();
    let known = [key_set(&weak)];
    assert!(Arc::ptr_eq(&key_set(&weak).reuse_from(&known), &known[0]));
    assert!(!Arc::ptr_eq(&key_set(&strict).reuse_from(&known), &known[0]));
}
