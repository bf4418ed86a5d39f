//! The evaluation of a request: it passes [`STEPS`] at its endpoint, and again wherever a route or a plugin sends it.

use std::sync::Arc;

use http::header::AUTHORIZATION;
use piko_units::fold_name;
use piko_wire::EndpointKey;
use smol_str::ToSmolStr as _;

use crate::auth::login;
use crate::auth::request::{FORWARDED_PREFIX, stripped_prefix};
use crate::cors::is_preflight;
use crate::credentials::Credentials;
use crate::endpoint::Matched;
use crate::failure::Failure;
use crate::head::{edit_headers, set_target};
use crate::matcher::claims::Claims;
use crate::request::{Assumed, PolicyRequest, Stop};
use crate::resolve::destination::ResolvedEndpoint;
use crate::route::{Action, Route};
use crate::rule::{Decision, Rule};
use crate::set::PolicySet;
use crate::state::PolicyState;
use crate::step::{Check, Context, PolicyStep, Visit};
use crate::steps::{STEPS, Stage};
use crate::webdav;

/// Who chose an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Client,
    Route,
    Plugin,
}

/// Takes one request through the policies. It may be served only if [`PolicyState::permits`] says so afterwards.
pub struct Evaluation<'a, 'r> {
    set: &'a PolicySet,
    request: &'a mut PolicyRequest<'r>,
    state: &'a mut PolicyState,
    pub(crate) assumed: Option<Assumed<'a>>,
    follows_preflight: bool,
}

impl<'a, 'r> Evaluation<'a, 'r> {
    /// Continues from `state`, which is the default for a new request.
    pub fn new(set: &'a PolicySet, request: &'a mut PolicyRequest<'r>, state: &'a mut PolicyState) -> Self {
        Evaluation { set, request, state, assumed: None, follows_preflight: false }
    }

    /// Checks a request as the client sent it, and follows its routes. Returns where they lead.
    ///
    /// # Errors
    /// If a policy denies the request or responds to it.
    pub async fn start(
        &mut self,
        destination: Option<ResolvedEndpoint>,
    ) -> Result<Option<ResolvedEndpoint>, Stop> {
        let head = &self.request.head;
        self.state.effects.credentials = Credentials::of(&head.headers);
        if self.set.has_logins && head.uri.path().starts_with(piko_login::PATH_PREFIX) {
            let logins =
                self.set.logins.as_ref().filter(|_| self.assumed.is_none()).ok_or(Failure::LoginFailed)?;
            return Err(Stop::Respond(Box::new(
                Box::pin(login::serve(logins, &self.request.for_auth())).await?,
            )));
        }
        let Some(destination) = destination else {
            self.state.checked_target = Some(head.uri.clone());
            // Without an endpoint there is no policy to replace `proxy.auth`.
            return Ok(self.request.token.status.map(|()| None).map_err(Failure::Denied)?);
        };
        if is_preflight(&head.method, &head.headers) {
            self.follows_preflight = Box::pin(self.leads_to_cors(&destination)).await;
        }
        let destination = self.follow(destination, Origin::Client).await?;
        self.check_length()?;
        Ok(Some(destination))
    }

    /// Checks the request again if plugins have changed its endpoint, path or method.
    ///
    /// # Errors
    /// As [`Evaluation::start`].
    pub async fn resume(&mut self, mut destination: ResolvedEndpoint) -> Result<ResolvedEndpoint, Stop> {
        if !self.state.covers(&destination.endpoint, self.request.head) {
            self.note_stripped_prefix();
            let from_plugin = self.authorization_of_plugin();
            destination = self.follow(destination, Origin::Plugin).await?;
            // An auth service that is asked again must not undo it.
            if let Some(value) = from_plugin {
                edit_headers(self.request.head, |headers| headers.insert(AUTHORIZATION, value));
            }
        }
        self.check_length()?;
        Ok(destination)
    }

    fn authorization_of_plugin(&self) -> Option<http::HeaderValue> {
        let (value, effects) = (self.request.head.headers.get(AUTHORIZATION)?, &self.state.effects);
        let is_copied =
            effects.request_headers.iter().any(|(name, copied)| name == AUTHORIZATION && copied == value);
        (!is_copied && !effects.credentials.has_authorization(value)).then(|| value.clone())
    }

    /// Passes the steps at each endpoint, until no route forwards the request.
    async fn follow(
        &mut self,
        mut destination: ResolvedEndpoint,
        mut origin: Origin,
    ) -> Result<ResolvedEndpoint, Stop> {
        while let Some(route) = self.pass(&destination, origin).await? {
            (destination, origin) = (self.forward(&route, destination)?, Origin::Route);
        }
        if self.follows_preflight {
            return Err(Failure::AccessDenied.into());
        }
        let (head, effects) = (&mut *self.request.head, &self.state.effects);
        if effects.identity.is_some() || !effects.reserved.is_empty() {
            edit_headers(head, |headers| effects.write_identity(headers));
        }
        self.state.checked = Some((destination.endpoint.clone(), head.method.clone()));
        self.state.checked_target = Some(head.uri.clone());
        Ok(destination)
    }

    /// Passes the steps at one endpoint. Returns the route that forwards the request, which is the most specific entry's.
    async fn pass(
        &mut self,
        destination: &ResolvedEndpoint,
        origin: Origin,
    ) -> Result<Option<Arc<Route>>, Stop> {
        let mut entries = self.set.policy_of(destination).entries;
        entries.retain(|matched| matched.entry.has_rules());
        let is_internal = entries.iter().any(|matched| matched.is_exact && matched.entry.internal.is_some());
        let hidden =
            entries.iter().position(|matched| origin == Origin::Client && matched.entry.internal.is_some());
        let hidden_by = hidden.and_then(|at| entries[at].entry.internal.as_ref());
        // Only the wider entries hold rules that an unknown endpoint would meet.
        entries.truncate(hidden.unwrap_or(usize::MAX));
        let inherits = self.inherits(destination, origin, is_internal);
        self.state.visits.iter_mut().for_each(|(_, visit)| visit.is_current = false);
        let current: Vec<_> = entries.iter().map(|matched| self.visit(*matched, destination)).collect();
        if !self.state.earlier.tried.is_empty() {
            edit_headers(self.request.head, |headers| self.state.withhold_copied_headers(headers));
        }
        let PolicyState { visits, effects, .. } = &mut *self.state;
        let mut cx = Context {
            request: self.request,
            destination,
            selects_cors: effects.cors.is_none(),
            effects,
            logins: self.set.logins.as_ref(),
            decisions: &self.set.decisions,
            assumed: self.assumed,
            is_routed: origin == Origin::Route,
            follows_preflight: self.follows_preflight,
            replaces_token: false,
            inherits,
            hidden_by,
        };
        let mut unused = Visit::default();
        for (position, stage) in STEPS.iter().enumerate() {
            if let Stage::Once(step) = stage {
                check(*step, &mut cx, &mut unused).await?;
                continue;
            }
            for at in &current {
                let (entry, visit) = &mut visits[*at];
                if let Some(step) = entry.step(position) {
                    check(step, &mut cx, visit).await?;
                }
            }
        }
        Ok(current.iter().rev().find_map(|at| {
            let visit = &mut visits[*at].1;
            let route = visit.route.take_if(|route| matches!(route.action, Action::Forward { .. }))?;
            visit.routes_taken.push(route.clone());
            Some(route)
        }))
    }

    /// Whether the operator has let the previous endpoint's clients through to this one.
    fn inherits(&self, destination: &ResolvedEndpoint, origin: Origin, is_internal: bool) -> bool {
        let (effects, endpoint) = (&self.state.effects, &destination.endpoint);
        match origin {
            Origin::Client => false,
            Origin::Route => is_internal || effects.via.last() == Some(&endpoint.to_smolstr()),
            Origin::Plugin => {
                let is_same_tenant = self.request.token.admitted.tenant == endpoint.tenant;
                let stays = self.state.checked.as_ref().is_some_and(|(checked, ..)| checked == endpoint);
                is_internal && (effects.by_policy && is_same_tenant || effects.is_permitted && stays)
            }
        }
    }

    /// Prepares the entry's progress for this endpoint, and returns its index.
    fn visit(&mut self, Matched { entry, is_exact }: Matched<'_>, destination: &ResolvedEndpoint) -> usize {
        let visits = &mut self.state.visits;
        let at = visits.iter().position(|(known, _)| Arc::ptr_eq(known, entry)).unwrap_or_else(|| {
            visits.push((entry.clone(), Visit::default()));
            visits.len() - 1
        });
        let (visit, tenant) = (&mut visits[at].1, destination.endpoint.tenant.as_ref());
        (visit.is_current, visit.is_exact, visit.route, visit.is_public) = (true, is_exact, None, false);
        // A tenant's own key gives way only to an entry that is written for that tenant.
        visit.replaces_token =
            is_exact && (!self.set.keys.has_own_keys(tenant) || entry.names_tenant(tenant));
        // Otherwise, each spelling would have limits of its own.
        let folded = (!is_exact || destination.is_under_wildcard())
            .then(|| fold_name(&destination.endpoint.to_smolstr()).parse::<EndpointKey>().ok());
        let endpoint = folded.flatten().unwrap_or_else(|| destination.endpoint.clone());
        visit.endpoints.retain(|earlier| *earlier != endpoint);
        visit.endpoints.push(endpoint);
        at
    }

    fn forward(&mut self, route: &Route, from: ResolvedEndpoint) -> Result<ResolvedEndpoint, Failure> {
        self.record(&route.rule, Decision::Allowed);
        let Action::Forward { endpoint, strip_prefix } = &route.action else { return Ok(from) };
        let (head, effects) = (&mut *self.request.head, &mut self.state.effects);
        if *strip_prefix {
            let (prefix, rest) = route.strip(&head.uri);
            effects.stripped.push_str(prefix);
            effects.restores_prefix |= !prefix.is_empty();
            for target in webdav::targets(&head.method, &head.headers) {
                effects
                    .selections
                    .iter()
                    .try_for_each(|made| made.check(&head.method, &target, &effects.stripped))?;
            }
            set_target(head, rest.try_into().map_err(|_| Failure::BadRequest)?)?;
            head.insert_header(FORWARDED_PREFIX, effects.stripped.as_bytes())
                .map_err(|_| Failure::BadRequest)?;
        }
        effects.via.push(from.endpoint.to_smolstr());
        let Some(name) = endpoint else { return Ok(from) };
        let target =
            EndpointKey::within(from.endpoint.tenant.as_ref(), name).map_err(|_| Failure::InvalidEndpoint)?;
        Ok(ResolvedEndpoint::named(self.request.endpoints, &target))
    }

    /// Whether routes would take the request that this preflight announces to an endpoint that has a CORS policy.
    async fn leads_to_cors(&self, destination: &ResolvedEndpoint) -> bool {
        let (mut head, mut state, claims) =
            (self.request.head.clone(), PolicyState::default(), Claims::new());
        let mut request = PolicyRequest { head: &mut head, ..*self.request };
        let mut trial = Evaluation::new(self.set, &mut request, &mut state);
        (trial.assumed, trial.follows_preflight) = (Some(Assumed { via: None, claims: &claims }), true);
        matches!(trial.follow(destination.clone(), Origin::Client).await, Err(Stop::Respond(_)))
    }

    /// Takes the prefix that a plugin has stripped from `X-Forwarded-Prefix`, if it leads back to the previous path. A
    /// client behind a trusted proxy can send that header too.
    fn note_stripped_prefix(&mut self) {
        let (head, stripped) = (&self.request.head, &mut self.state.effects.stripped);
        let prefix = stripped_prefix(&head.headers);
        let is_same_path = |before: &http::Uri| {
            let (before, now) =
                ([stripped.as_str(), before.path()].concat(), [prefix, head.uri.path()].concat());
            before.trim_end_matches('/') == now.trim_end_matches('/')
        };
        if self.state.checked_target.as_ref().is_some_and(is_same_path) {
            *stripped = prefix.to_owned();
        }
    }

    fn check_length(&mut self) -> Result<(), Failure> {
        let Some(rule) = self.request.body_length.and_then(|length| self.state.rejecting(length)) else {
            return Ok(());
        };
        if self.assumed.is_none() {
            rule.count(Decision::Denied, &self.set.decisions);
        }
        self.state.effects.rule = Some((rule.name.clone(), Decision::Denied));
        Err(Failure::BodyTooLarge)
    }

    fn record(&mut self, rule: &Rule, decision: Decision) {
        if self.assumed.is_none() {
            rule.count(decision, &self.set.decisions);
        }
        self.state.effects.note(rule, decision);
    }
}

async fn check(step: &dyn PolicyStep, cx: &mut Context<'_>, visit: &mut Visit) -> Result<(), Stop> {
    match step.check(cx, visit) {
        Check::Ready(result) => result,
        Check::Pending(result) => result.await,
    }
}
