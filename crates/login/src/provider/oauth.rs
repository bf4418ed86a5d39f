//! Requests to an OAuth 2 token endpoint (RFC 6749).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use piko_net::tls::LiveClientTls;
use piko_units::Secret;
use serde_json::Value;
use url::{Url, form_urlencoded};

use super::transport::Transport;
use crate::error::{LoginError, error_code};

/// Entra sends one or two `error_codes`, which its documentation lists as `AADSTS` numbers.
const MAX_ERROR_NUMBERS: usize = 8;

/// What it takes to redeem an authorization code.
pub(crate) struct Grant<'a> {
    pub(crate) code: &'a str,
    pub(crate) verifier: &'a str,
    pub(crate) nonce: &'a str,
    pub(crate) redirect_uri: &'a str,
    pub(crate) min_auth_time: Option<u64>,
}

pub(super) struct TokenEndpoint {
    pub(super) url: Url,
    /// Whether the client secret goes into the form, and not into `Authorization`.
    pub(super) takes_secret_in_body: bool,
}

/// A successful token response.
pub(super) struct Tokens {
    pub(super) access_token: String,
    pub(super) refresh_token: Option<String>,
    pub(super) id_token: Option<String>,
    pub(super) expires_in: Option<u64>,
}

enum TokenError {
    Outage(String),
    /// The error code, or else a description, and then the provider's own numbers for the error.
    Refused(String, Vec<u64>),
}

/// A client that is registered at a provider.
pub(super) struct Client {
    pub(super) id: String,
    pub(super) secret: Secret,
    pub(super) transport: Transport,
}

impl Client {
    pub(super) fn new(id: String, secret: Secret, tls: LiveClientTls) -> Client {
        Client { id, secret, transport: Transport::new(tls) }
    }

    pub(super) async fn redeem(
        &self,
        endpoint: &TokenEndpoint,
        grant: &Grant<'_>,
    ) -> Result<Tokens, LoginError> {
        let params = [
            ("grant_type", "authorization_code"),
            ("code", grant.code),
            ("code_verifier", grant.verifier),
            ("redirect_uri", grant.redirect_uri),
        ];
        self.request(endpoint, &params, None).await.map_err(|error| match error {
            TokenError::Refused(code, _) if matches!(&*code, "invalid_grant" | "bad_verification_code") => {
                LoginError::invalid("the provider rejected the login as expired or already used")
            }
            TokenError::Refused(code, _) if code == "unverified_user_email" => {
                LoginError::invalid("the user has not verified their primary email address at the provider")
            }
            error => LoginError::unavailable(error.describe(endpoint)),
        })
    }

    /// Any refusal ends the session. Providers disagree on its code: Dex sends `invalid_request`.
    pub(super) async fn refresh(
        &self,
        endpoint: &TokenEndpoint,
        token: &str,
        subject: Option<&str>,
    ) -> Result<Tokens, LoginError> {
        let params = [("grant_type", "refresh_token"), ("refresh_token", token)];
        self.request(endpoint, &params, subject).await.map_err(|error| match error {
            TokenError::Refused(..) => LoginError::invalid(error.describe(endpoint)),
            TokenError::Outage(_) => LoginError::unavailable(error.describe(endpoint)),
        })
    }

    async fn request(
        &self,
        endpoint: &TokenEndpoint,
        params: &[(&str, &str)],
        subject: Option<&str>,
    ) -> Result<Tokens, TokenError> {
        let mut head =
            Request::post(endpoint.url.as_str()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut params = params.to_vec();
        let secret = self.secret.expose();
        if secret.is_empty() || endpoint.takes_secret_in_body {
            params.push(("client_id", &self.id));
            params.extend((!secret.is_empty()).then_some(("client_secret", secret)));
        } else {
            // RFC 6749, section 2.3.1.
            let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            let credentials = STANDARD.encode([encode(&self.id), encode(secret)].join(":"));
            head = head.header(AUTHORIZATION, format!("Basic {credentials}"));
        }
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(params).finish();
        let response = self.transport.send(head, form.into(), subject).await;
        let response = response.map_err(|outage| TokenError::Outage(outage.to_string()))?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let text = |name: &str| body[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        // GitHub sends errors with status 200. `error_description` may quote a token, so it is left out.
        match (text("error").map(|code| error_code(&code)), text("access_token")) {
            (Some(code), _) if matches!(&*code, "server_error" | "temporarily_unavailable") => {
                Err(TokenError::Outage(code))
            }
            (Some(code), _) => {
                let numbers = body["error_codes"].as_array().into_iter().flatten().filter_map(Value::as_u64);
                Err(TokenError::Refused(code, numbers.take(MAX_ERROR_NUMBERS).collect()))
            }
            (None, Some(access_token)) if response.status().is_success() => Ok(Tokens {
                access_token,
                refresh_token: text("refresh_token"),
                id_token: text("id_token"),
                // A string at Entra's v1 endpoints.
                expires_in: (body["expires_in"].as_f64().or_else(|| text("expires_in")?.parse().ok()))
                    .map(|seconds| seconds as u64),
            }),
            (None, _) => {
                Err(TokenError::Refused(format!("status {} without tokens", response.status()), Vec::new()))
            }
        }
    }
}

impl TokenError {
    fn describe(&self, endpoint: &TokenEndpoint) -> String {
        let (TokenError::Outage(cause) | TokenError::Refused(cause, _)) = self;
        let mut message = format!("token request failed: {cause}");
        if let TokenError::Refused(_, numbers) = self {
            if !numbers.is_empty() {
                message += &format!(", error_codes {numbers:?}");
            }
            // The query could hold a secret.
            message +=
                &format!(", from {}{}", endpoint.url.origin().ascii_serialization(), endpoint.url.path());
        }
        if matches!(cause.as_str(), "invalid_client" | "unauthorized_client" | "incorrect_client_credentials")
        {
            let method =
                if endpoint.takes_secret_in_body { "client_secret_post" } else { "client_secret_basic" };
            message +=
                &format!("; check client_id and the client secret, and that the client may use {method}");
        }
        message
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_its_url_numbers_and_method() {
        let url = "https://user:secret@id.test/token?key=secret".parse().unwrap();
        let endpoint = TokenEndpoint { url, takes_secret_in_body: false };
        let message = TokenError::Refused("invalid_client".into(), vec![7_000_215]).describe(&endpoint);
        let expected = "token request failed: invalid_client, error_codes [7000215], from https://id.test/token; check \
                        client_id and the client secret, and that the client may use client_secret_basic";
        assert_eq!(message, expected);
    }
}
