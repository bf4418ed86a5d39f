//! The response to a request that no authentication method admits.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode};

use super::request::{AuthResult, Identity};
use crate::failure::Failure;
use crate::request::Stop;
use crate::request::client_address::Distrust;

/// The most useful of the methods' reasons to deny a request.
#[derive(Default)]
pub(crate) struct Denial {
    /// The failure of a method that could not decide, such as an auth service that is down.
    unavailable: Option<Failure>,
    /// Whether a credential was valid, but not sufficient.
    forbidden: bool,
    /// A plugin's 303, by which it exchanges a credential that it has accepted for a cookie.
    exchange: Option<Box<Response<Bytes>>>,
    /// A plugin's response to a credential that it has refused.
    rejection: Option<Box<Response<Bytes>>>,
    /// An auth service's response. It is kept only if no login before it has produced a redirect.
    response: Option<Stop>,
    /// The redirects of the logins, by name.
    logins: Vec<(String, Response<Bytes>)>,
    has_login_failed: bool,
    has_challenge: bool,
    /// The failure to report if no method has a more specific reason.
    pub(crate) unauthenticated: Option<Failure>,
    /// Why a method did not accept what the request has.
    pub(crate) distrust: Option<Distrust>,
    /// The distinct values for `WWW-Authenticate`.
    pub(crate) challenges: Vec<HeaderValue>,
    /// The headers to append to the response, whatever the outcome.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
}

impl Denial {
    /// Returns a denial that no credential can lift.
    pub(crate) fn forbidden(distrust: Option<Distrust>) -> Denial {
        Denial { forbidden: true, distrust, ..Denial::default() }
    }

    /// Records a method's result, or returns the identity if it succeeded.
    pub(crate) fn add(&mut self, result: AuthResult) -> Option<Identity> {
        match result {
            AuthResult::Allowed(mut identity) => {
                identity.response_headers.append(&mut self.response_headers);
                return Some(identity);
            }
            AuthResult::Unauthenticated(challenge) => {
                self.unauthenticated.get_or_insert(Failure::Unauthenticated);
                self.has_challenge |= challenge.is_some();
                if let Some(challenge) = challenge
                    && !self.challenges.contains(&challenge)
                {
                    self.challenges.push(challenge);
                }
            }
            AuthResult::Respond(response) if self.logins.is_empty() => {
                self.response.get_or_insert(Stop::Respond(response));
            }
            AuthResult::Login(name, redirect) if self.logins.iter().all(|(known, _)| *known != name) => {
                self.logins.push((name, *redirect));
            }
            AuthResult::Respond(_) | AuthResult::Login(..) => {}
            AuthResult::Rejected(response) if response.status() == StatusCode::SEE_OTHER => {
                self.exchange.get_or_insert(response);
            }
            AuthResult::Rejected(response) => {
                self.rejection.get_or_insert(response);
            }
            AuthResult::LoginFailed => self.has_login_failed = true,
            AuthResult::Distrusted(distrust) => self.distrust = Some(distrust),
            AuthResult::Forbidden => self.forbidden = true,
            AuthResult::Renewed(result, mut cookies) => {
                self.response_headers.append(&mut cookies);
                return self.add(*result);
            }
            AuthResult::Unavailable(failure) => self.unavailable = Some(failure),
        }
        None
    }

    /// Picks the response, by the order of precedence below. An outage comes before any refusal, since the method that
    /// is down might have allowed the request.
    pub(crate) fn into_stop(mut self) -> Stop {
        if let Some(response) = self.exchange {
            return Stop::Respond(response);
        }
        if let Some(failure) = self.unavailable {
            return Stop::Fail(failure);
        }
        if let Some(response) = self.rejection {
            return Stop::Respond(response);
        }
        if self.forbidden {
            return Stop::Fail(Failure::AccessDenied);
        }
        if let Some(stop) = self.response {
            return stop;
        }
        if self.logins.len() > 1 {
            return Stop::Respond(Box::new(piko_login::chooser(&self.logins)));
        }
        if let Some((_, redirect)) = self.logins.pop() {
            return Stop::Respond(Box::new(redirect));
        }
        // A challenge still offers the client another way in.
        if self.has_login_failed && !self.has_challenge {
            return Stop::Fail(Failure::LoginFailed);
        }
        Stop::Fail(self.unauthenticated.unwrap_or(Failure::AccessDenied))
    }
}
