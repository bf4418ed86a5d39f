//! Evaluation of the policies that match a request's endpoint, in this order: IP lists, rate limits by address, CORS
//! preflight, authentication, other rate limits, routes. A route to another endpoint or path starts over there.

use std::sync::Arc;

use http::{HeaderValue, header};
use piko_wire::{EndpointKey, Protocol};
use smol_str::ToSmolStr as _;

use super::auth::request::FORWARDED_PREFIX;
use super::entry::Entry;
use super::limit::rate::{RateDecision, RateSubject};
use super::request::{PolicyRequest, Stop};
use super::route::{Action, Route};
use super::rule::{Decision, Rule};
use super::set::PolicySet;
use super::state::{PolicyState, Visit};
use crate::downstream::head::{edit_headers, set_target};
use crate::error::Failure;
use crate::route::{Destination, RequestedName};
use piko_wire::path;

/// Who chose an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Client,
    Route,
    Plugin,
}

pub(crate) struct Evaluation<'a, 'r> {
    pub(crate) set: &'a PolicySet,
    pub(crate) request: &'a mut PolicyRequest<'r>,
    pub(crate) state: &'a mut PolicyState,
}

/// An entry that matches the current endpoint.
struct Matched<'a> {
    entry: &'a Arc<Entry>,
    /// Its index in [`PolicyState::visits`].
    visit: usize,
    /// The first of its routes that matches the request, with its index.
    route: Option<(usize, &'a Route)>,
}

impl<'a> Evaluation<'a, '_> {
    /// Checks the request and follows its routes. Returns the final destination, which may be served only if
    /// [`PolicyState::is_permitted`] is then set.
    pub(crate) async fn run(
        &mut self,
        mut destination: Destination,
        mut origin: Origin,
    ) -> Result<Destination, Stop> {
        loop {
            let (matched, hidden) = self.admit(&destination, origin).await?;
            let next = self.route(&matched)?;
            if let Some(rule) = hidden {
                self.record(rule, Decision::Denied);
                let failure =
                    if self.state.is_permitted { Failure::EndpointUnknown } else { Failure::NotPermitted };
                return Err(failure.into());
            }
            let Some((visit, index, route)) = next else { break };
            self.state.visits[visit].routes_taken.push(index);
            (destination, origin) = (self.forward(route, destination)?, Origin::Route);
        }
        if self.state.visits.iter().any(|visit| visit.entry.any_of.is_some()) {
            edit_headers(self.request.head, |headers| self.state.write_identity(headers));
        }
        let head = &self.request.head;
        self.state.checked = Some((destination.endpoint.clone(), head.method.clone(), head.uri.clone()));
        Ok(destination)
    }

    /// Whether a plugin's fallback endpoint would serve this request as it is. If so, its policy is queued for
    /// [`PolicyState::enter_fallback`].
    pub(crate) async fn allows_fallback(&mut self, destination: &Destination) -> bool {
        // Separate, so that the fallback's policy does not affect a request that never gets there.
        let mut state = self.state.for_fallback();
        let mut evaluation = Evaluation { set: self.set, request: self.request, state: &mut state };
        let Ok((matched, _)) = evaluation.admit(destination, Origin::Plugin).await else { return false };
        let is_allowed = matches!(evaluation.route(&matched), Ok(None)) && state.is_permitted;
        self.state.consumed.append(&mut state.consumed);
        if is_allowed {
            self.state.fallbacks.push_back(state);
        }
        is_allowed
    }

    /// Applies everything up to the routes. Also returns the rule that hides the endpoint from this request, if any.
    async fn admit(
        &mut self,
        destination: &Destination,
        origin: Origin,
    ) -> Result<(Vec<Matched<'a>>, Option<&'a Rule>), Stop> {
        let mut entries = self.set.matching(destination);
        let internal = entries.iter().copied().find_map(|entry| entry.internal.as_ref());
        let hidden = internal.filter(|_| origin == Origin::Client);
        if hidden.is_some() {
            // Only the wider entries hold rules that an unknown endpoint would meet.
            entries = entries.into_iter().take_while(|entry| entry.internal.is_none()).collect();
        }
        if self.state.cors.is_none() {
            self.state.cors =
                entries.iter().rfind(|entry| entry.cors.is_some()).map(|entry| Arc::clone(entry));
        }
        let mut matched: Vec<_> =
            entries.into_iter().map(|entry| self.visit(entry, &destination.endpoint)).collect();
        if !destination.fits_host(self.request.host) {
            return Err(Failure::NotPermitted.into());
        }
        matched.iter().try_for_each(|matched| self.check_ips(matched.entry))?;
        self.check_rates(&matched, &destination.endpoint, true).await?;
        self.preflight()?;
        self.match_routes(&mut matched)?;
        // The operator has let the previous endpoint's clients through to this one.
        let is_same_tenant = self.request.token.tenant == destination.endpoint.tenant.as_ref();
        let inherits = match origin {
            Origin::Client => false,
            Origin::Route => {
                internal.is_some() || self.state.via.last() == Some(&destination.endpoint.to_smolstr())
            }
            Origin::Plugin => {
                let stays = self
                    .state
                    .checked
                    .as_ref()
                    .is_some_and(|(endpoint, ..)| *endpoint == destination.endpoint);
                internal.is_some()
                    && (self.state.by_policy && is_same_tenant || self.state.is_permitted && stays)
            }
        };
        self.authenticate(&matched, destination, origin, inherits).await?;
        self.check_rates(&matched, &destination.endpoint, false).await?;
        Ok((matched, hidden))
    }

    fn visit(&mut self, entry: &'a Arc<Entry>, endpoint: &EndpointKey) -> Matched<'a> {
        let visits = &mut self.state.visits;
        let visit = visits.iter().position(|visit| Arc::ptr_eq(&visit.entry, entry)).unwrap_or_else(|| {
            visits.push(Visit {
                entry: entry.clone(),
                is_authenticated: false,
                is_counted: false,
                routes_taken: Vec::new(),
            });
            self.state
                .throttles
                .extend(entry.bandwidth.as_ref().map(|(_, bandwidth)| bandwidth.of(endpoint)));
            visits.len() - 1
        });
        Matched { entry, visit, route: None }
    }

    fn check_ips(&mut self, entry: &Entry) -> Result<(), Stop> {
        for (list, must_contain) in [(&entry.deny_ips, false), (&entry.allow_ips, true)] {
            let Some((rule, networks)) = list else { continue };
            match self.request.client {
                Some(client) if networks.contains(client) == must_contain => {
                    self.state.trace(rule, "allowed")
                }
                None if self.request.assumed.is_some() => self.state.trace(rule, "skipped"),
                _ => self.violate(rule, entry.enforces_access, Failure::AccessDenied.into())?,
            }
        }
        Ok(())
    }

    async fn check_rates(
        &mut self,
        matched: &[Matched<'_>],
        endpoint: &EndpointKey,
        before_auth: bool,
    ) -> Result<(), Stop> {
        for Matched { entry, visit, .. } in matched {
            let Some(limit) = entry.rate_limit.as_ref().filter(|limit| limit.precedes_auth == before_auth)
            else {
                continue;
            };
            if std::mem::replace(&mut self.state.visits[*visit].is_counted, true) {
                continue;
            }
            if self.request.assumed.is_some() {
                self.state.trace(&limit.rule, "skipped");
                continue;
            }
            let PolicyRequest { head, client, token, .. } = &*self.request;
            let user = self.state.user().or_else(|| token.claims?.get("sub")?.as_str());
            match limit
                .limiter
                .check(RateSubject { endpoint, client: *client, user, headers: &head.headers })
                .await
            {
                RateDecision::Allowed => {}
                RateDecision::Limited { retry_after } => {
                    let seconds = HeaderValue::from((retry_after.as_secs_f64().ceil() as u64).max(1));
                    self.state.error_headers.extend(limit.enforce.then_some((header::RETRY_AFTER, seconds)));
                    self.violate(&limit.rule, limit.enforce, Failure::RateLimited.into())?;
                }
                RateDecision::StoreUnavailable => {
                    self.violate(&limit.rule, limit.enforce, Failure::StoreUnavailable.into())?
                }
            }
        }
        Ok(())
    }

    fn preflight(&mut self) -> Result<(), Stop> {
        let (head, Some(entry)) = (&self.request.head, self.state.cors.clone()) else { return Ok(()) };
        let Some((rule, cors)) = &entry.cors else { return Ok(()) };
        let Some(response) = cors.preflight(&head.method, &head.headers) else { return Ok(()) };
        self.record(rule, if response.status().is_success() { Decision::Allowed } else { Decision::Denied });
        // The response is complete.
        self.state.cors = None;
        Err(Stop::Respond(Box::new(response)))
    }

    fn match_routes(&self, matched: &mut [Matched<'a>]) -> Result<(), Stop> {
        if self.request.protocol != Protocol::Http
            || matched.iter().all(|matched| matched.entry.routes.is_empty())
        {
            return Ok(());
        }
        let head = &self.request.head;
        let segments = path::segments(head.uri.path()).ok_or(Failure::AmbiguousPath)?;
        for matched in matched {
            let taken = &self.state.visits[matched.visit].routes_taken;
            let entry = matched.entry;
            let routes = move || entry.routes.iter().enumerate().filter(move |(i, _)| !taken.contains(i));
            matched.route = routes().find(|(_, route)| route.matches(&head.method, &segments));
            // `/ADMIN` must not slip past a route for `/admin` into a later public one.
            if let Some((public, _)) = matched.route.filter(|(_, route)| route.public)
                && routes().any(|(i, route)| i < public && route.may_protect(&head.method, &segments))
            {
                return Err(Failure::AmbiguousPath.into());
            }
        }
        Ok(())
    }

    /// Applies every entry's `any_of`, or else `proxy.auth` unless the request `inherits` its admission.
    async fn authenticate(
        &mut self,
        matched: &[Matched<'a>],
        destination: &Destination,
        origin: Origin,
        inherits: bool,
    ) -> Result<(), Stop> {
        let mut replaces_default = false;
        for Matched { entry, visit, route } in matched {
            let state = &self.state.visits[*visit];
            // A public route that forwards within its own entry, as `strip_prefix` alone does, stays public.
            let was_public = origin == Origin::Route
                && route.is_none()
                && state.routes_taken.last().is_some_and(|taken| entry.routes[*taken].public);
            let is_public = was_public || route.is_some_and(|(_, route)| route.public);
            replaces_default |= is_public || entry.any_of.is_some() && entry.enforces_access;
            let Some(any_of) = entry.any_of.as_ref().filter(|_| !is_public && !state.is_authenticated) else {
                continue;
            };
            match any_of.check(self.request, destination, self.set.logins.as_ref()).await {
                Ok(((rule, method), identity)) => {
                    self.record(rule, Decision::Allowed);
                    // A token is valid for some endpoints only, so it is checked at each.
                    self.state.visits[*visit].is_authenticated = method.name() != "token";
                    self.state.admit(method.name(), identity);
                }
                Err(mut denial) => {
                    let challenges = denial.challenges.drain(..).filter(|_| entry.enforces_access);
                    self.state
                        .error_headers
                        .extend(challenges.map(|value| (header::WWW_AUTHENTICATE, value)));
                    self.state.response_headers.append(&mut denial.response_headers);
                    self.violate(&any_of.rule, entry.enforces_access, denial.into_stop())?;
                }
            }
        }
        self.state.by_policy |= replaces_default;
        self.state.is_permitted = replaces_default || inherits || {
            self.request.token.status.map_err(Failure::Denied)?;
            // Not an error yet: a plugin may reroute to an endpoint that the token permits.
            destination.all_permitted(self.request.token.permits)
        };
        Ok(())
    }

    /// Applies the matching routes. A response from any entry takes precedence; otherwise the most specific entry
    /// forwards. Returns that route, with the indexes of its visit and of itself.
    fn route(&mut self, matched: &[Matched<'a>]) -> Result<Option<(usize, usize, &'a Route)>, Stop> {
        let mut forward = None;
        for (visit, (index, route)) in
            matched.iter().filter_map(|matched| Some((matched.visit, matched.route?)))
        {
            if !self.state.is_permitted && !matches!(route.action, Action::Serve) {
                return Err(Failure::NotPermitted.into());
            }
            if let Some(response) = route.response(&self.request.head.uri) {
                self.record(
                    &route.rule,
                    if response.status().as_u16() < 400 { Decision::Allowed } else { Decision::Denied },
                );
                return Err(Stop::Respond(Box::new(response)));
            }
            match route.action {
                Action::Forward { .. } => forward = Some((visit, index, route)),
                _ if route.public => self.record(&route.rule, Decision::Allowed),
                _ => self.state.trace(&route.rule, "allowed"),
            }
        }
        Ok(forward)
    }

    fn forward(&mut self, route: &Route, from: Destination) -> Result<Destination, Failure> {
        self.record(&route.rule, Decision::Allowed);
        let Action::Forward { endpoint, strip_prefix } = &route.action else { return Ok(from) };
        if *strip_prefix {
            let (prefix, rest) = route.strip(&self.request.head.uri);
            self.request.stripped.push_str(prefix);
            let head = &mut *self.request.head;
            set_target(head, rest.try_into().map_err(|_| Failure::BadRequest)?)?;
            head.insert_header(FORWARDED_PREFIX, &self.request.stripped).map_err(|_| Failure::BadRequest)?;
        }
        self.state.via.push(from.endpoint.to_smolstr());
        let Some(name) = endpoint else { return Ok(from) };
        let target =
            EndpointKey::within(from.endpoint.tenant.as_ref(), name).map_err(|_| Failure::InvalidEndpoint)?;
        match self.request.router {
            Some(router) => router.resolve(&target.tenant, &RequestedName::Exact(target.endpoint)),
            None => Ok(Destination::exact(target)),
        }
    }

    /// Records that the request breaks a rule, and stops it if the rule is enforced.
    fn violate(&mut self, rule: &Rule, enforce: bool, stop: Stop) -> Result<(), Stop> {
        self.record(rule, Decision::of_violation(enforce));
        if enforce { Err(stop) } else { Ok(()) }
    }

    fn record(&mut self, rule: &Rule, decision: Decision) {
        if self.request.assumed.is_none() {
            rule.count(decision, &self.set.decisions);
        }
        self.state.note(rule, decision);
    }
}
