//! The `login` method, and the node's own login paths.

use std::borrow::Cow;

use bytes::Bytes;
use http::{HeaderValue, Response, header};
use piko_login::{Authentication, LoginError, LoginRequest, Logins};
use piko_wire::headers::REQUEST_ID;
use tracing::warn;

use super::request::{AuthRequest, AuthResult, Identity};
use crate::failure::Failure;
use crate::matcher::claims::ClaimRules;

/// Checks the request's session for the login `name`. `stripped` is the prefix that routes have removed from the path,
/// which the browser must return to.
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
    match logins
        .authenticate(name, LoginRequest { target: &target, ..request }, |claims| rules.allows(claims))
        .await
    {
        Ok(Authentication::Session { claims, set_cookies }) => {
            renewed(AuthResult::Allowed(Identity::of_claims(&claims)), set_cookies)
        }
        Ok(Authentication::Denied { set_cookies }) => renewed(AuthResult::Forbidden, set_cookies),
        Ok(Authentication::Stale { set_cookies }) => {
            renewed(AuthResult::Unavailable(Failure::IdentityProviderUnavailable), set_cookies)
        }
        Ok(Authentication::Redirect(response)) => AuthResult::Login(name.to_owned(), Box::new(response)),
        Ok(Authentication::Anonymous) => AuthResult::Unauthenticated(None),
        Err(error) => match failure(&error, request) {
            Failure::LoginFailed => AuthResult::LoginFailed,
            failure => AuthResult::Unavailable(failure),
        },
    }
}

/// Attaches the cookies of a renewed session to a result, if there are any.
fn renewed(result: AuthResult, cookies: Vec<HeaderValue>) -> AuthResult {
    if cookies.is_empty() {
        return result;
    }
    let cookies = cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie));
    AuthResult::Renewed(Box::new(result), cookies.collect())
}

/// Handles a request below [`piko_login::PATH_PREFIX`].
pub(crate) async fn serve(logins: &Logins, request: &AuthRequest<'_>) -> Result<Response<Bytes>, Failure> {
    let request = login_request(request);
    logins.serve(request).await.map_err(|error| failure(&error, request))
}

fn login_request<'a>(request: &AuthRequest<'a>) -> LoginRequest<'a> {
    let AuthRequest { method, uri, headers, host, is_secure, .. } = *request;
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    LoginRequest { method, target, headers, host, is_secure }
}

/// Converts a login error, and logs its cause with the request ID, which the user's error page shows.
fn failure(error: &LoginError, request: LoginRequest<'_>) -> Failure {
    let request_id = request.headers.get(REQUEST_ID).and_then(|id| id.to_str().ok());
    warn!(host = request.host, request_id, %error, "login failed");
    match error {
        LoginError::Invalid(_) => Failure::LoginFailed,
        LoginError::ProviderUnavailable(_) => Failure::IdentityProviderUnavailable,
    }
}
