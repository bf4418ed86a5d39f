//! The response to a request that no authentication method admits.

use http::{HeaderName, HeaderValue};

use super::request::{AuthResult, Identity};
use crate::failure::Failure;
use crate::request::Stop;

/// The most useful of the methods' reasons to deny a request.
#[derive(Default)]
pub(crate) struct Denial {
    unavailable: Option<Failure>,
    forbidden: bool,
    response: Option<Stop>,
    pub(crate) unauthenticated: Option<Failure>,
    pub(crate) challenges: Vec<HeaderValue>,
    /// Appended to the response, whatever the outcome.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
}

impl Denial {
    /// A denial that no credential can lift.
    pub(crate) fn forbidden() -> Denial {
        Denial { forbidden: true, ..Denial::default() }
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
                self.challenges.extend(challenge);
            }
            AuthResult::Respond(response) => drop(self.response.get_or_insert(Stop::Respond(response))),
            AuthResult::Forbidden => self.forbidden = true,
            AuthResult::SessionForbidden(mut cookies) => {
                self.forbidden = true;
                self.response_headers.append(&mut cookies);
            }
            AuthResult::Unavailable(failure) => self.unavailable = Some(failure),
        }
        None
    }

    /// An outage comes first, since the method that is down might have allowed the request.
    pub(crate) fn into_stop(self) -> Stop {
        let failure = self.unavailable.or(self.forbidden.then_some(Failure::AccessDenied));
        let stop = failure.map(Stop::Fail).or(self.response);
        stop.unwrap_or(Stop::Fail(self.unauthenticated.unwrap_or(Failure::AccessDenied)))
    }
}
