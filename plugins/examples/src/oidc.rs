//! Browser login with OpenID Connect: the authorization code flow with PKCE, and sessions in `kv`.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64URL;
use piko_plugin_sdk::{
    Config, Plugin, Request, Response, Result, Value, Verdict, clock, fetch, kv, plugin, random, secrets,
    serde_json,
};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

const CALLBACK: &str = "/oauth2/callback";
const SESSION_TTL: Duration = Duration::from_secs(8 * 3600);
/// How long a browser may take to log in at the provider.
const LOGIN_TTL: Duration = Duration::from_secs(600);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Oidc {
    issuer: String,
    authorize_url: String,
    client_id: String,
    /// The site's public origin, such as `https://app.example.com`.
    origin: String,
}

#[plugin]
impl Plugin for Oidc {
    fn new(config: &Config) -> Result<Self> {
        secrets::require("client_secret")?;
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        if request.path() == CALLBACK {
            return Ok(self.finish_login(request)?.into());
        }
        let user = match request.cookie("session") {
            Some(session) => kv::get(&digest(&session))?,
            None => None,
        };
        let Some(user) = user else { return Ok(self.start_login(request).into()) };
        request.set_header("x-user", user)?;
        remove_session_cookie(request)?;
        Ok(Verdict::Next)
    }
}

impl Oidc {
    /// Redirects the browser to the provider. The login's state is kept in a cookie, so that anonymous clients cannot
    /// fill the store.
    fn start_login(&self, request: &Request) -> Response {
        let state = random::token();
        let verifier = random::token();
        let url = format!(
            "{}?response_type=code&scope=openid&client_id={}&redirect_uri={}&state={state}\
             &code_challenge={}&code_challenge_method=S256",
            self.authorize_url,
            fetch::encode(&self.client_id),
            fetch::encode(&format!("{}{CALLBACK}", self.origin)),
            digest(&verifier),
        );
        let login = format!("{state}.{verifier}.{}", BASE64URL.encode(request.path_with_query()));
        Response::redirect(&url).with_header("set-cookie", self.cookie("login", &login, LOGIN_TTL))
    }

    /// Handles the provider's callback: starts a session, and redirects to the page that the browser first requested.
    fn finish_login(&self, request: &Request) -> Result<Response> {
        let failed = || Ok(Response::text(401, "login failed\n"));

        let login = request.cookie("login").unwrap_or_default();
        let [state, verifier, target] = login.split('.').collect::<Vec<_>>()[..] else { return failed() };
        let Some(target) = decode_target(target) else { return failed() };
        let Some(code) = request.query("code") else { return failed() };
        if request.query("state").as_deref() != Some(state) {
            return failed();
        }

        let Some(user) = self.redeem(&code, verifier)? else { return failed() };
        let session = random::token();
        kv::set(&digest(&session), user, Some(SESSION_TTL))?;
        Ok(Response::redirect(&format!("{}{target}", self.origin))
            .with_header("set-cookie", self.cookie("session", &session, SESSION_TTL))
            .with_header("set-cookie", self.cookie("login", "", Duration::ZERO)))
    }

    /// Exchanges the authorization code for tokens, and returns their user. Returns `None` if the provider rejects the
    /// code or the ID token is not valid.
    fn redeem(&self, code: &str, verifier: &str) -> Result<Option<String>> {
        let form = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("redirect_uri", &format!("{}{CALLBACK}", self.origin)),
            ("client_id", &self.client_id),
            ("client_secret", &secrets::require("client_secret")?),
        ];
        let response = fetch::post("token", "").form(&form).send()?;
        if response.status == 400 {
            return Ok(None);
        }
        let tokens = response.error_for_status()?.body_json()?;
        Ok(self.subject(&tokens))
    }

    /// Returns the subject of the ID token, if its claims are valid. The token comes straight from the provider over
    /// TLS, so its signature need not be checked (OpenID Connect Core, section 3.1.3.7).
    fn subject(&self, tokens: &Value) -> Option<String> {
        let id_token = tokens["id_token"].as_str()?;
        let payload = BASE64URL.decode(id_token.split('.').nth(1)?).ok()?;
        let claims: Value = serde_json::from_slice(&payload).ok()?;
        let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        let is_valid = claims["iss"] == self.issuer
            && audiences == [self.client_id.as_str()]
            && claims["exp"].as_u64()? > clock::unix_time().as_secs();
        if !is_valid {
            return None;
        }
        claims["sub"].as_str().map(str::to_owned)
    }

    fn cookie(&self, name: &str, value: &str, ttl: Duration) -> String {
        let secure = if self.origin.starts_with("https:") { "; Secure" } else { "" };
        format!("{name}={value}; Path=/; Max-Age={}; HttpOnly; SameSite=Lax{secure}", ttl.as_secs())
    }
}

/// Decodes the target in the login cookie. It must be a path, so that the redirect to it stays on this origin.
fn decode_target(encoded: &str) -> Option<String> {
    let target = String::from_utf8(BASE64URL.decode(encoded).ok()?).ok()?;
    let is_path = target.starts_with('/') && !target.contains(char::is_control);
    if is_path { Some(target) } else { None }
}

/// Removes the session cookie and keeps the others. With that cookie, a service or a later plugin could act as the user
/// at every endpoint behind this plugin.
fn remove_session_cookie(request: &Request) -> Result<()> {
    let fields = request.headers_bytes().into_iter().filter(|(name, _)| name == "cookie");
    let fields: Vec<_> = fields.map(|(_, value)| value).collect();
    let pairs = fields.iter().flat_map(|field| field.split(|byte| *byte == b';')).map(<[u8]>::trim_ascii);
    let others: Vec<_> = pairs.filter(|pair| !pair.starts_with(b"session=")).collect();
    if others.is_empty() {
        return Ok(request.remove_header("cookie")?);
    }
    Ok(request.set_header("cookie", others.join(&b"; "[..]))?)
}

fn digest(text: &str) -> String {
    BASE64URL.encode(Sha256::digest(text))
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    /// Visits /page and returns from the provider. Without `state`, the callback has the state that the plugin sent.
    fn log_in(audience: &'static str, state: Option<&str>) -> (Oidc, Response) {
        mock::secret("client_secret", "secret");
        mock::backend("token", move |_| {
            let claims = json!({"iss": "https://id", "aud": audience, "sub": "ada", "exp": u32::MAX});
            Ok(Response::json(
                200,
                &json!({"id_token": format!("e30.{}.", BASE64URL.encode(claims.to_string()))}),
            ))
        });
        let config = json!({
            "issuer": "https://id", "authorize_url": "/auth", "client_id": "app", "origin": "https://app",
        });
        let plugin: Oidc = mock::load(config).unwrap();
        let respond = |request| plugin.on_request(&request).unwrap().response().unwrap().clone();
        let redirect = respond(Request::get("/page?a"));
        let sent = Request::get(&redirect.header("location").unwrap()).query("state").unwrap();
        let callback = Request::get(&format!("{CALLBACK}?code=c&state={}", state.unwrap_or(&sent)));
        let response = respond(callback.with_header("cookie", redirect.header("set-cookie").unwrap()));
        (plugin, response)
    }

    #[test]
    fn a_login_starts_a_session_that_expires() {
        let (plugin, response) = log_in("app", None);
        assert_eq!(response.header("location").unwrap(), "https://app/page?a");
        let session = response.header("set-cookie").unwrap().split(';').next().unwrap().to_owned();
        let visit = || Request::get("/").with_header("cookie", format!("a=1; {session}; b=2"));
        let request = visit();
        assert_eq!(plugin.on_request(&request).unwrap(), Verdict::Next);
        assert_eq!(request.header("x-user").unwrap(), "ada");
        assert_eq!(request.header_all("cookie"), ["a=1; b=2"]);
        mock::advance(SESSION_TTL);
        assert_eq!(plugin.on_request(&visit()).unwrap().status(), Some(302));
    }

    #[test]
    fn rejects_a_wrong_state_or_audience() {
        assert_eq!(log_in("app", Some("forged")).1.status, 401);
        assert_eq!(log_in("other", None).1.status, 401);
    }
}
