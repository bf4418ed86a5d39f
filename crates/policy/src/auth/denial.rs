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
    unavailable: Option<Failure>,
    forbidden: bool,
    /// A plugin's 303, by which it exchanges a credential that it has accepted for a cookie.
    exchange: Option<Box<Response<Bytes>>>,
    rejection: Option<Box<Response<Bytes>>>,
    response: Option<Stop>,
    /// The redirects of the logins, by name.
    logins: Vec<(String, Response<Bytes>)>,
    has_login_failed: bool,
    has_challenge: bool,
    pub(crate) unauthenticated: Option<Failure>,
    /// Why a method did not accept what the request has.
    pub(crate) distrust: Option<Distrust>,
    pub(crate) challenges: Vec<HeaderValue>,
    /// Appended to the response, whatever the outcome.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
}

impl Denial {
    /// A denial that no credential can lift.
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

    /// An outage comes before any refusal, since the method that is down might have allowed the request.
    pub(crate) fn into_stop(mut self) -> Stop {
        if let Some(response) = self.exchange {
            return Stop::Respond(response);
        }
        if self.unavailable.is_none()
            && let Some(response) = self.rejection
        {
            return Stop::Respond(response);
        }
        let failure = self.unavailable.or(self.forbidden.then_some(Failure::AccessDenied));
        let stop = failure.map(Stop::Fail).or(self.response).or_else(|| {
            let response = match self.logins.len() {
                0 | 1 => self.logins.pop()?.1,
                _ => piko_login::chooser(&self.logins),
            };
            Some(Stop::Respond(Box::new(response)))
        });
        // A challenge still offers the client another way in.
        if self.has_login_failed && !self.has_challenge {
            self.unauthenticated = Some(Failure::LoginFailed);
        }
        stop.unwrap_or(Stop::Fail(self.unauthenticated.unwrap_or(Failure::AccessDenied)))
    }
}
