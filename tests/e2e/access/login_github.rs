//! A mock of GitHub Enterprise Server, after the documented responses of its OAuth and REST endpoints.

use std::collections::HashMap;

use bytes::Bytes;
use http::{Response, request};
use http_body_util::Full;
use serde_json::{Value, json};

use crate::access::login_provider::CLIENT_SECRET;

type Headers = Vec<(&'static str, &'static str)>;

/// One user, who is in the organization `Acme` and in its teams `team-0` to `team-149`.
#[derive(Default)]
pub(crate) struct GitHub {
    pub(crate) has_unverified_email: bool,
    /// The token lacks `user:email`.
    pub(crate) hides_emails: bool,
    pub(crate) is_throttled: bool,
    /// Tokens expire, as those of a GitHub App.
    pub(crate) expires_in: Option<u64>,
    /// Each one revokes the previous tokens.
    pub(crate) refreshes: usize,
    /// The status, headers and message that replace the list of teams.
    pub(crate) teams_error: Option<(u16, Headers, &'static str)>,
    code: Option<String>,
}

impl GitHub {
    fn tokens(&self) -> Value {
        let mut tokens = json!({ "access_token": format!("gho_{}", self.refreshes), "token_type": "bearer" });
        if let Some(seconds) = self.expires_in {
            tokens["expires_in"] = seconds.into();
            tokens["refresh_token"] = format!("ghr_{}", self.refreshes).into();
        }
        tokens
    }

    pub(crate) fn respond(
        &mut self,
        head: &request::Parts,
        params: &HashMap<String, String>,
    ) -> Response<Full<Bytes>> {
        let header = |name: &str| head.headers.get(name).map_or("", |value| value.to_str().unwrap());
        let mut response = Response::builder();
        let (status, body) = match head.uri.path() {
            "/login/oauth/authorize" => {
                assert_eq!(params["scope"], "read:org user:email");
                let code = self.code.insert(rand::random::<u64>().to_string());
                let callback = &params["redirect_uri"];
                let state = &params["state"];
                response = response.header("location", format!("{callback}?code={code}&state={state}"));
                (302u16, json!({}))
            }
            // Errors have status 200, and the body is a form unless JSON is requested.
            "/login/oauth/access_token" => match params.get("client_secret") {
                _ if header("accept") != "application/json" => (200, json!("access_token=gho_1")),
                Some(secret) if secret == CLIENT_SECRET && params["grant_type"] == "refresh_token" => {
                    let is_valid = params["refresh_token"] == format!("ghr_{}", self.refreshes);
                    self.refreshes += usize::from(is_valid);
                    (200, if is_valid { self.tokens() } else { json!({ "error": "bad_refresh_token" }) })
                }
                Some(secret)
                    if secret == CLIENT_SECRET && self.code.take().as_ref() == params.get("code") =>
                {
                    (200, self.tokens())
                }
                Some(secret) if secret == CLIENT_SECRET => (200, json!({ "error": "bad_verification_code" })),
                _ => (200, json!({ "error": "incorrect_client_credentials" })),
            },
            _ if header("authorization") != format!("Bearer gho_{}", self.refreshes) => {
                (401, json!({ "message": "Requires authentication" }))
            }
            _ if self.is_throttled => {
                response = response.header("x-ratelimit-remaining", "0");
                (403, json!({ "message": "API rate limit exceeded" }))
            }
            "/api/v3/user" => (200, json!({ "login": "Octocat", "id": 1, "email": "public@example.org" })),
            "/api/v3/user/emails" if !self.hides_emails => {
                let primary = json!({ "email": "octocat@example.com", "primary": true, "verified": !self.has_unverified_email });
                (200, json!([{ "email": "old@example.org", "primary": false, "verified": true }, primary]))
            }
            "/api/v3/user/orgs" => (200, json!([{ "login": "Acme", "id": 2 }])),
            "/api/v3/user/teams" if self.teams_error.is_some() => {
                let (status, headers, message) = self.teams_error.clone().unwrap();
                response = headers
                    .into_iter()
                    .fold(response, |response, (name, value)| response.header(name, value));
                (status, json!({ "message": message }))
            }
            "/api/v3/user/teams" => {
                let size = params.get("per_page").map_or(30, |size| size.parse::<usize>().unwrap().min(100));
                let first = (params["page"].parse::<usize>().unwrap() - 1) * size;
                if first + size < 150 {
                    response = response.header("link", "<https://github.invalid/?page=2>; rel=\"next\"");
                }
                let team = |i| json!({ "name": "A team", "slug": format!("team-{i}"), "organization": { "login": "Acme" } });
                (200, (first..150).take(size).map(team).collect())
            }
            _ => (404, json!({ "message": "Not Found" })),
        };
        response.status(status).body(Full::new(body.to_string().into())).unwrap()
    }
}
