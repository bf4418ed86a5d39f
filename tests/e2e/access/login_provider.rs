//! A mock OpenID Connect provider that logs in one user without a prompt. It enforces PKCE and the client secret, and
//! accepts each code and refresh token once.
//!
//! It has the quirks of real providers: Auth0's `updated_at`, Cognito's `email_verified` and Entra's `expires_in` are
//! strings, and it refuses a refresh token with Dex's `invalid_request`.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::access::login_github::GitHub;

pub(crate) const CLIENT_SECRET: &str = "the-client-secret";
const PRIVATE_KEY: &[u8] = include_bytes!("../../../crates/auth/src/testdata/rsa-private.pem");
const PUBLIC_KEYS: &str = include_str!("../../../crates/auth/src/testdata/keys.json");

type Params = HashMap<String, String>;

#[derive(Default)]
pub(crate) struct State {
    /// Sent only by UserInfo.
    pub(crate) groups: Vec<String>,
    /// Further claims of the ID token.
    pub(crate) claims: serde_json::Map<String, Value>,
    pub(crate) expires_in: u64,
    pub(crate) key_id: u32,
    /// As at Entra, only discovery with `appid` leads to the key.
    pub(crate) has_application_key: bool,
    pub(crate) is_down: bool,
    pub(crate) has_wrong_nonce: bool,
    /// UserInfo responds with 429.
    pub(crate) is_throttled: bool,
    pub(crate) refreshes: usize,
    pub(crate) key_fetches: usize,
    /// Requests with a code or refresh token that is not valid.
    pub(crate) refusals: usize,
    /// The authorization request of each unused code and refresh token.
    pub(crate) grants: HashMap<String, Params>,
    pub(crate) github: GitHub,
    issuer: String,
}

pub(crate) struct Provider {
    pub(crate) addr: SocketAddr,
    pub(crate) state: Arc<Mutex<State>>,
    _task: AbortOnDropHandle<()>,
}

impl Provider {
    pub(crate) async fn start() -> Provider {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let issuer = format!("http://{addr}");
        let state = State { groups: vec!["sales".into()], expires_in: 3600, issuer, ..State::default() };
        let state = Arc::new(Mutex::new(state));
        let shared = state.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = shared.clone();
                let service = service_fn(move |request| respond(state.clone(), request));
                connections.spawn(async move {
                    let http = hyper::server::conn::http1::Builder::new();
                    let _ = http.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Provider { addr, state, _task: AbortOnDropHandle::new(task) }
    }
}

async fn respond(
    state: Arc<Mutex<State>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let form = head.uri.query().map_or(&body[..], str::as_bytes);
    let params: Params = url::form_urlencoded::parse(form).into_owned().collect();
    let credentials = format!("Basic {}", STANDARD.encode(format!("piko:{CLIENT_SECRET}")));
    let is_client = head.headers.get("authorization").is_some_and(|value| value == credentials.as_str());
    let mut state = state.lock();
    let issuer = state.issuer.clone();
    let mut response = Response::builder().header("content-type", "application/json");
    let (status, body) = match head.uri.path() {
        _ if state.is_down => (503u16, json!({})),
        "/.well-known/openid-configuration" => {
            let document = json!({
                "issuer": issuer,
                "authorization_endpoint": format!("{issuer}/authorize"),
                "token_endpoint": format!("{issuer}/token"),
                "userinfo_endpoint": format!("{issuer}/userinfo"),
                "end_session_endpoint": format!("{issuer}/logout"),
                "jwks_uri": format!("{issuer}/keys?{}", head.uri.query().unwrap_or_default()),
                "response_types_supported": ["code"],
                "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": ["RS256"],
            });
            (200, document)
        }
        "/keys" if state.has_application_key && !params.contains_key("appid") => (200, json!({ "keys": [] })),
        "/keys" => {
            state.key_fetches += 1;
            let set: Value = serde_json::from_str(PUBLIC_KEYS).unwrap();
            let key =
                json!({ "kty": "RSA", "kid": state.key_id.to_string(), "n": set["rsa"]["n"], "e": "AQAB" });
            (200, json!({ "keys": [key] }))
        }
        "/authorize" => {
            let code = rand::random::<u64>().to_string();
            let location = format!("{}?code={code}&state={}", params["redirect_uri"], params["state"]);
            response = response.header("location", location);
            state.grants.insert(code, params);
            (302, json!({}))
        }
        "/token" if !is_client => (401, json!({ "error": "invalid_client" })),
        "/token" => match state.tokens(&params) {
            Some(tokens) => (200, tokens),
            None => {
                state.refusals += 1;
                let error = if params.contains_key("code") { "invalid_grant" } else { "invalid_request" };
                (400, json!({ "error": error }))
            }
        },
        "/userinfo" if state.is_throttled => (429, json!({})),
        "/userinfo" => (
            200,
            json!({ "sub": state.claims.get("sub").unwrap_or(&json!("user-1")), "groups": state.groups }),
        ),
        path if path.starts_with("/login/oauth/") || path.starts_with("/api/v3/") => {
            return Ok(state.github.respond(&head, &params));
        }
        _ => (404, json!({})),
    };
    Ok(response.status(status).body(Full::new(Bytes::from(body.to_string()))).unwrap())
}

impl State {
    fn tokens(&mut self, params: &Params) -> Option<Value> {
        let grant = self.grants.remove(params.get("code").or(params.get("refresh_token"))?)?;
        if params.contains_key("code") {
            let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(params["code_verifier"].as_bytes()));
            if challenge != grant["code_challenge"] || params["redirect_uri"] != grant["redirect_uri"] {
                return None;
            }
        } else {
            self.refreshes += 1;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let nonce = if self.has_wrong_nonce { "wrong" } else { grant["nonce"].as_str() };
        let mut claims = json!({
            "iss": self.issuer, "aud": "piko", "sub": "user-1", "iat": now, "exp": now + 3600, "nonce": nonce,
            "email": "user@example.com", "email_verified": "true", "updated_at": "2026-01-01T00:00:00.000Z",
        });
        claims.as_object_mut().unwrap().extend(self.claims.clone());
        let mut header = Header::new(Algorithm::RS256);
        header.kid = Some(self.key_id.to_string());
        let key = EncodingKey::from_rsa_pem(PRIVATE_KEY).unwrap();
        let id_token = jsonwebtoken::encode(&header, &claims, &key).unwrap();
        let refresh_token = rand::random::<u64>().to_string();
        self.grants.insert(refresh_token.clone(), grant);
        Some(json!({
            "access_token": "opaque", "token_type": "Bearer", "expires_in": self.expires_in.to_string(),
            "id_token": id_token, "refresh_token": refresh_token,
        }))
    }
}
