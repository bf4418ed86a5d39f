//! Evaluation of `access.any_of`: the first method that succeeds admits the request.

use http::{HeaderName, HeaderValue};
use piko_auth::Denied;
use piko_login::Logins;
use piko_wire::Protocol;

use super::login;
use super::method::Method;
use super::request::{AuthResult, Identity};
use crate::error::Failure;
use crate::matcher::claims::ClaimRules;
use crate::policy::request::{Assumed, PolicyRequest, Stop};
use crate::policy::rule::Rule;
use crate::route::Destination;

/// The methods of one entry.
pub(crate) struct AnyOf {
    /// Named in a denial, for which no single method is responsible.
    pub(crate) rule: Rule,
    pub(crate) methods: Vec<(Rule, Method)>,
}

/// The most useful of the methods' reasons to deny a request.
#[derive(Default)]
pub(crate) struct Denial {
    unavailable: Option<Failure>,
    forbidden: bool,
    response: Option<Stop>,
    unauthenticated: Option<Failure>,
    pub(crate) challenges: Vec<HeaderValue>,
    /// Appended to the response, whatever the outcome.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
}

impl AnyOf {
    pub(crate) async fn check(
        &self,
        request: &PolicyRequest<'_>,
        destination: &Destination,
        logins: Option<&Logins>,
    ) -> Result<(&(Rule, Method), Identity), Denial> {
        let mut denial = Denial::default();
        for item @ (_, method) in &self.methods {
            let Some(result) = check(method, request, destination, logins).await else { continue };
            match denial.add(result) {
                Some(identity) => return Ok((item, identity)),
                // Tell a client with an expired or invalid token so.
                None => match (method, request.token.status) {
                    (Method::Token(_), Ok(()) | Err(Denied::Missing | Denied::Unsupported)) => {}
                    (Method::Token(_), Err(denied)) => denial.unauthenticated = Some(Failure::Denied(denied)),
                    _ => {}
                },
            }
        }
        Err(denial)
    }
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

/// Returns `None` if the method does not apply, so that no credential could help.
async fn check(
    method: &Method,
    request: &PolicyRequest<'_>,
    destination: &Destination,
    logins: Option<&Logins>,
) -> Option<AuthResult> {
    let auth = request.for_auth();
    Some(match (method, request.assumed) {
        (Method::Ips(networks), _) => {
            request.client.filter(|client| networks.contains(*client))?;
            AuthResult::Allowed(Identity::default())
        }
        (Method::Token(rules), _) => check_token(rules, request, destination),
        (Method::Login { .. }, _) if request.protocol != Protocol::Http => return None,
        (_, Some(assumed)) => assume(method, assumed),
        // Boxed because their slow paths would inflate every request's future.
        (Method::Login { name, rules }, None) => {
            Box::pin(login::check(logins?, name, rules, &auth, request.stripped.as_str())).await
        }
        (Method::Basic(basic), None) => Box::pin(basic.check(&auth)).await,
        (Method::Forward(forward), None) => {
            Box::pin(forward.check(&auth, &request.stripped, request.router?)).await
        }
        (Method::ClientCert(certificates), None) => certificates.check(&auth),
        (Method::Unloaded(_), None) => return None,
    })
}

fn check_token(rules: &ClaimRules, request: &PolicyRequest<'_>, destination: &Destination) -> AuthResult {
    let token = request.token;
    let claims = match (token.status, token.claims) {
        (Ok(()), Some(claims)) => claims,
        (Err(Denied::KeysUnavailable), _) => {
            return AuthResult::Unavailable(Failure::Denied(Denied::KeysUnavailable));
        }
        _ => return AuthResult::Unauthenticated(Some(HeaderValue::from_static("Bearer"))),
    };
    // A token from another issuer lists no endpoints; the claim rules take their place, but not across tenants.
    let by_claims = !rules.is_empty()
        && !claims.contains_key("piko")
        && token.tenant == destination.endpoint.tenant.as_ref();
    if (by_claims || destination.all_permitted(token.permits)) && rules.allows(claims) {
        AuthResult::Allowed(Identity::of_claims(claims))
    } else {
        AuthResult::Forbidden
    }
}

fn assume(method: &Method, assumed: Assumed<'_>) -> AuthResult {
    match method {
        _ if assumed.via != Some(method.name()) => AuthResult::Unauthenticated(None),
        Method::Login { rules, .. } if !rules.allows(assumed.claims) => AuthResult::Forbidden,
        _ => AuthResult::Allowed(Identity::of_claims(assumed.claims)),
    }
}
