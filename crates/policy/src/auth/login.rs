//! The `login` method, and the node's own login paths.

use std::borrow::Cow;

use bytes::Bytes;
use http::{Response, header};
use piko_login::{Authentication, LoginError, LoginRequest, Logins};
use tracing::debug;

use super::request::{AuthRequest, AuthResult, Identity};
use crate::failure::Failure;
use crate::matcher::claims::ClaimRules;

/// `stripped` is the prefix that routes have removed from the path, which the browser must return to.
pub(crate) async fn check(
    logins: &Logins,
    name: &str,
    rules: &ClaimRules,
    request: &AuthRequest<'_>,
    stripped: &str,
) -> AuthResult {
    let request = login_request(request);
    let target = if stripped.is_empty() {
        Cow::from(request.target)
    } else {
        format!("{stripped}{}", request.target).into()
    };
    match logins.authenticate(name, LoginRequest { target: &target, ..request }).await {
        Ok(Authentication::Session { claims, set_cookies }) => {
            let response_headers =
                set_cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie)).collect();
            if rules.allows(&claims) {
                AuthResult::Allowed(Identity { response_headers, ..Identity::of_claims(&claims) })
            } else {
                AuthResult::SessionForbidden(response_headers)
            }
        }
        Ok(Authentication::Redirect(response)) => AuthResult::Respond(Box::new(response)),
        Ok(Authentication::Anonymous) | Err(LoginError::Invalid(_)) => AuthResult::Unauthenticated(None),
        Err(error) => AuthResult::Unavailable(failure(&error)),
    }
}

/// Handles a request below [`piko_login::PATH_PREFIX`].
pub(crate) async fn serve(logins: &Logins, request: &AuthRequest<'_>) -> Result<Response<Bytes>, Failure> {
    logins.serve(login_request(request)).await.map_err(|error| failure(&error))
}

fn login_request<'a>(request: &AuthRequest<'a>) -> LoginRequest<'a> {
    let AuthRequest { head, host, is_secure, .. } = *request;
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    LoginRequest { method: &head.method, target, headers: &head.headers, host, is_secure }
}

fn failure(error: &LoginError) -> Failure {
    debug!(%error, "login failed");
    match error {
        LoginError::Invalid(_) => Failure::LoginFailed,
        LoginError::ProviderUnavailable(_) => Failure::IdentityProviderUnavailable,
    }
}
