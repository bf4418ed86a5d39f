//! The evaluation of a request: it passes [`STEPS`] at its endpoint, and again wherever a route or a plugin sends it.

use std::sync::Arc;

use http::HeaderValue;
use http::header::AUTHORIZATION;
use piko_units::fold_name;
use piko_wire::EndpointKey;
use piko_wire::header_log::{Author, Edit, HeaderLog};
use piko_wire::headers::{FORWARDED_PREFIX, is_basic_auth};
use smol_str::ToSmolStr as _;

use crate::admission::state::PolicyState;
use crate::auth::login;
use crate::auth::plugin::AuthPlugins;
use crate::auth::request::{AuthRequest, stripped_prefix};
use crate::cors::is_preflight;
use crate::failure::Failure;
use crate::head::set_target;
use crate::matcher::claims::Claims;
use crate::request::{Assumed, PolicyRequest, Stop};
use crate::resolve::destination::ResolvedEndpoint;
use crate::route::{Action, Route, webdav};
use crate::rule::{Decision, Rule};
use crate::set::PolicySet;
use crate::set::endpoint::Matched;
use crate::step::{Check, Context, Origin, PolicyStep, TakenRoute, Visit};
use crate::steps::{STEPS, Stage};

/// The passage of one request through the policies. The request may be served only if [`PolicyState::permits`] says so
/// afterwards.
pub struct Evaluation<'a, 'r> {
    set: &'a PolicySet,
    request: &'a mut PolicyRequest<'r>,
    state: &'a mut PolicyState,
    edits: &'a mut HeaderLog,
    /// The credential that a simulated client is assumed to have. It is `None` for a real request.
    pub(crate) assumed: Option<Assumed<'a>>,
    plugins: Option<&'a mut dyn AuthPlugins>,
    /// Whether the request is a CORS preflight that follows the routes of the request that it announces.
    follows_preflight: bool,
}

/// The facts about a request's arrival at an endpoint, which are settled before the first step runs.
struct Arrival<'s> {
    /// The positions in [`PolicyState::visits`] of the entries that apply, from least to most specific.
    current: Vec<usize>,
    // The remaining fields become the `Context` fields of the same names.
    hidden_by: Option<&'s Rule>,
    hides_password: bool,
    inherits: bool,
    stays: bool,
}

impl<'a, 'r> Evaluation<'a, 'r> {
    /// Continues from `state` and `edits`, which are the defaults for a new request.
    pub fn new(
        set: &'a PolicySet,
        request: &'a mut PolicyRequest<'r>,
        state: &'a mut PolicyState,
        edits: &'a mut HeaderLog,
    ) -> Self {
        Evaluation { set, request, state, edits, assumed: None, plugins: None, follows_preflight: false }
    }

    /// Lends the plugins that `any_of` may name. Without them, such a method is unavailable.
    #[must_use]
    pub fn with_plugins(self, plugins: &'a mut dyn AuthPlugins) -> Self {
        Evaluation { plugins: Some(plugins), ..self }
    }

    /// Checks a request as the client sent it, and follows its routes. Returns where they lead.
    ///
    /// # Errors
    /// Returns a [`Stop`] if a policy denies the request or responds to it.
    pub async fn start(
        &mut self,
        destination: Option<ResolvedEndpoint>,
    ) -> Result<Option<ResolvedEndpoint>, Stop> {
        let head = &self.request.head;
        // The node serves the login paths itself, whatever the endpoint.
        if self.set.has_logins && head.uri.path().starts_with(piko_login::PATH_PREFIX) {
            if self.assumed.is_some() {
                return Err(Failure::LoginFailed.into());
            }
            let logins = self.set.logins.as_ref().ok_or(Failure::LoginFailed)?;
            let response =
                Box::pin(login::serve(logins, &AuthRequest::new(self.request, &head.headers))).await?;
            return Err(Stop::Respond(Box::new(response)));
        }

        let Some(destination) = destination else {
            self.state.checked_target = Some(head.uri.clone());
            // Without an endpoint there is no policy to replace `proxy.auth`.
            self.request.token.status.map_err(Failure::Denied)?;
            return Ok(None);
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
    /// Returns a [`Stop`] if a policy denies the request or responds to it.
    pub async fn resume(&mut self, mut destination: ResolvedEndpoint) -> Result<ResolvedEndpoint, Stop> {
        if !self.state.covers(&destination.endpoint, self.request.head) {
            self.note_stripped_prefix();
            destination = self.follow(destination, Origin::Plugin).await?;
        }
        self.check_length()?;
        Ok(destination)
    }

    /// Passes the steps at each endpoint, until no route forwards the request.
    async fn follow(
        &mut self,
        mut destination: ResolvedEndpoint,
        mut origin: Origin,
    ) -> Result<ResolvedEndpoint, Stop> {
        while let Some(route) = self.pass(&destination, origin).await? {
            destination = self.forward(&route, destination)?;
            origin = Origin::Route;
        }
        // A preflight that follows routes has skipped authentication, so it must never reach a service.
        if self.follows_preflight {
            return Err(Failure::AccessDenied.into());
        }

        self.edits.record_policies_passed();
        if let Some((method, identity)) = &self.state.effects.identity {
            identity.record(method, self.edits);
        }
        let head = &self.request.head;
        self.state.checked = Some((destination.endpoint.clone(), head.method.clone()));
        self.state.checked_target = Some(head.uri.clone());
        Ok(destination)
    }

    /// Passes the steps at one endpoint. Returns the route that forwards the request, which is the most specific
    /// entry's.
    async fn pass(
        &mut self,
        destination: &ResolvedEndpoint,
        origin: Origin,
    ) -> Result<Option<Arc<Route>>, Stop> {
        let Arrival { current, hidden_by, hides_password, inherits, stays } =
            self.arrive(destination, origin);
        let PolicyState { visits, effects, .. } = &mut *self.state;
        let mut cx = Context {
            request: self.request,
            destination,
            selects_cors: effects.cors.is_none(),
            effects,
            edits: self.edits,
            logins: self.set.logins.as_ref(),
            plugins: self.plugins.as_mut().map(|plugins| &mut **plugins as _),
            hides_password,
            decisions: &self.set.decisions,
            assumed: self.assumed,
            origin,
            follows_preflight: self.follows_preflight,
            replaces_token: false,
            has_accepted_token: false,
            inherits,
            stays,
            hidden_by,
        };

        // A step that runs once belongs to no entry, so it has no progress to keep.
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
        Ok(self.finish_pass(&current, &destination.endpoint))
    }

    /// Finds the entries that apply at an endpoint, and makes them the current ones.
    fn arrive(&mut self, destination: &ResolvedEndpoint, origin: Origin) -> Arrival<'a> {
        let mut entries = self.set.policy_of(destination).entries;
        entries.retain(|matched| matched.entry.has_rules());
        let is_internal = entries.iter().any(|matched| matched.is_exact && matched.entry.internal.is_some());

        // To a client, an internal endpoint looks like an unknown one, which would meet only the wider entries.
        let mut hidden_by = None;
        if origin == Origin::Client
            && let Some(at) = entries.iter().position(|matched| matched.entry.internal.is_some())
        {
            let hiding = entries[at].entry;
            hidden_by = hiding.internal.as_ref();
            entries.truncate(at);
        }
        let inherits = self.inherits(destination, origin, is_internal);
        let stays = self.stays_at(destination);

        for (_, visit) in &mut self.state.visits {
            visit.was_public = visit.is_current && visit.is_public;
            visit.is_current = false;
        }
        let mut current = Vec::with_capacity(entries.len());
        for matched in &entries {
            current.push(self.visit(*matched, destination));
        }
        if origin != Origin::Client {
            self.state.mark_foreign_entries(self.edits);
        }

        let hides_password =
            entries.iter().any(|matched| matched.entry.has_plugin) && self.has_password(destination);
        Arrival { current, hidden_by, hides_password, inherits, stays }
    }

    /// Records whether the endpoint has permitted the request, and takes the most specific route that forwards it.
    fn finish_pass(&mut self, current: &[usize], endpoint: &EndpointKey) -> Option<Arc<Route>> {
        let PolicyState { visits, effects, .. } = &mut *self.state;
        for at in current {
            let visit = &mut visits[*at].1;
            visit.was_not_permitted = !effects.is_permitted;
            // An endpoint that does not permit the request spends none of its bandwidth on it.
            if visit.was_not_permitted {
                visit.endpoints.pop();
            }
        }
        for at in current.iter().rev() {
            if let Some(route) = take_route(&mut visits[*at].1, endpoint) {
                return Some(route);
            }
        }
        None
    }

    /// Whether the client's `Authorization` is a password for the policy of this endpoint.
    fn has_password(&self, destination: &ResolvedEndpoint) -> bool {
        let authorization = self.request.head.headers.get(AUTHORIZATION);
        authorization
            .is_some_and(|value| is_basic_auth(value) && self.set.expects_password(destination, value))
    }

    /// Whether the operator has let the previous endpoint's clients through to this one.
    fn inherits(&self, destination: &ResolvedEndpoint, origin: Origin, is_internal: bool) -> bool {
        let effects = &self.state.effects;
        let endpoint = &destination.endpoint;
        match origin {
            Origin::Client => false,
            Origin::Route => is_internal || effects.via.last() == Some(&endpoint.to_smolstr()),
            Origin::Plugin => {
                let is_same_tenant = self.request.token.admitted.tenant == endpoint.tenant;
                is_internal && ((effects.by_policy && is_same_tenant) || self.stays_at(destination))
            }
        }
    }

    /// Whether the request was last checked at this same endpoint, and was permitted there.
    fn stays_at(&self, destination: &ResolvedEndpoint) -> bool {
        let is_same =
            self.state.checked.as_ref().is_some_and(|(checked, _)| *checked == destination.endpoint);
        is_same && self.state.effects.is_permitted
    }

    /// Prepares the entry's [`Visit`] for this endpoint, and returns its position in [`PolicyState::visits`].
    fn visit(&mut self, Matched { entry, is_exact }: Matched<'_>, destination: &ResolvedEndpoint) -> usize {
        let visits = &mut self.state.visits;
        let known = visits.iter().position(|(known, _)| Arc::ptr_eq(known, entry));
        let at = known.unwrap_or(visits.len());
        if known.is_none() {
            visits.push((
                entry.clone(),
                Visit { number: at, is_dynamic: entry.is_dynamic, ..Visit::default() },
            ));
        }

        let visit = &mut visits[at].1;
        // An entry's edits depend on whether it spells the endpoint exactly.
        let has_other_edits = known.is_some() && visit.is_exact != is_exact;
        visit.is_current = true;
        visit.is_left = false;
        visit.is_exact = is_exact;
        visit.route = None;
        visit.is_public = false;
        if has_other_edits {
            self.edits.restart(Author::Policy(at));
        }
        if known.is_none() || has_other_edits {
            for step in entry.steps() {
                step.record_edits(visit, self.edits);
            }
        }

        // A route from before the checkpoint applies again if the request returns to the endpoint that it left.
        visit
            .routes_taken
            .retain(|taken| !taken.is_inherited || taken.left.as_ref() != Some(&destination.endpoint));
        let tenant = destination.endpoint.tenant.as_ref();
        // A tenant's own key gives way only to an entry that is written for that tenant.
        visit.replaces_token =
            is_exact && (!self.set.keys.has_own_keys(tenant) || entry.names_tenant(tenant));

        let endpoint = if is_exact && !destination.is_under_wildcard() {
            destination.endpoint.clone()
        } else {
            // Limits count the folded name, or else each spelling would have limits of its own.
            let folded = fold_name(&destination.endpoint.to_smolstr()).parse::<EndpointKey>();
            folded.unwrap_or_else(|_| destination.endpoint.clone())
        };
        visit.endpoints.retain(|earlier| *earlier != endpoint);
        visit.endpoints.push(endpoint);
        at
    }

    /// Applies a route that forwards the request, and returns the endpoint that it leads to.
    fn forward(&mut self, route: &Route, from: ResolvedEndpoint) -> Result<ResolvedEndpoint, Failure> {
        self.record(&route.rule, Decision::Allowed);
        let Action::Forward { endpoint, strip_prefix } = &route.action else { return Ok(from) };
        if *strip_prefix {
            self.strip_prefix(route)?;
        }
        self.state.effects.via.push(from.endpoint.to_smolstr());
        let Some(name) = endpoint else { return Ok(from) };
        let target =
            EndpointKey::within(from.endpoint.tenant.as_ref(), name).map_err(|_| Failure::InvalidEndpoint)?;
        Ok(ResolvedEndpoint::named(self.request.endpoints, &target))
    }

    /// Moves the route's prefix from the path to `X-Forwarded-Prefix`.
    fn strip_prefix(&mut self, route: &Route) -> Result<(), Failure> {
        let targets = webdav::targets(self.request, self.edits);
        let effects = &mut self.state.effects;
        let head = &mut *self.request.head;
        let (prefix, rest) = route.strip(&head.uri);
        effects.stripped.push_str(prefix);
        effects.restores_prefix |= !prefix.is_empty();

        // Without the prefix, the service reads a WebDAV destination as another path than the routes have checked.
        for target in targets {
            for selection in &effects.selections {
                selection.check(&head.method, &target, &effects.stripped)?;
            }
        }

        set_target(head, rest.try_into().map_err(|_| Failure::BadRequest)?)?;
        let stripped = HeaderValue::try_from(&effects.stripped).map_err(|_| Failure::BadRequest)?;
        self.edits.record(Author::Node, Edit::Set(FORWARDED_PREFIX, stripped));
        Ok(())
    }

    /// Whether routes would take the request that this preflight announces to an endpoint that has a CORS policy.
    async fn leads_to_cors(&self, destination: &ResolvedEndpoint) -> bool {
        let mut head = self.request.head.clone();
        let mut state = PolicyState::default();
        let mut edits = HeaderLog::default();
        let claims = Claims::new();
        let mut request = PolicyRequest { head: &mut head, ..*self.request };
        let mut dry_run = Evaluation::new(self.set, &mut request, &mut state, &mut edits);
        dry_run.assumed = Some(Assumed { via: None, claims: &claims, passes_plugins: false });
        dry_run.follows_preflight = true;
        matches!(dry_run.follow(destination.clone(), Origin::Client).await, Err(Stop::Respond(_)))
    }

    /// Learns from `X-Forwarded-Prefix` which prefix a plugin has stripped. A client behind a trusted proxy can send
    /// that header too, so it counts only if it leads back to the previous path.
    fn note_stripped_prefix(&mut self) {
        let stripped = &mut self.state.effects.stripped;
        let headers = self.request.headers(self.edits);
        let prefix = stripped_prefix(&headers);
        let is_same_path = |before: &http::Uri| {
            let before = [stripped.as_str(), before.path()].concat();
            let now = [prefix, self.request.head.uri.path()].concat();
            before.trim_end_matches('/') == now.trim_end_matches('/')
        };
        if self.state.checked_target.as_ref().is_some_and(is_same_path) {
            *stripped = prefix.to_owned();
        }
    }

    /// Rejects a request whose declared body length exceeds the limit of any entry that has applied.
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

    /// Records a decision for the access log, and counts it unless the request is simulated.
    fn record(&mut self, rule: &Rule, decision: Decision) {
        if self.assumed.is_none() {
            rule.count(decision, &self.set.decisions);
        }
        self.state.effects.note(rule, decision);
    }
}

/// Takes the entry's route at this endpoint, if that forwards the request.
fn take_route(visit: &mut Visit, endpoint: &EndpointKey) -> Option<Arc<Route>> {
    let route = visit.route.take_if(|route| matches!(route.action, Action::Forward { .. }))?;
    let left = match &route.action {
        Action::Forward { endpoint: Some(to), .. } if to != endpoint.endpoint.as_str() => {
            Some(endpoint.clone())
        }
        _ => None,
    };
    visit.routes_taken.push(TakenRoute { route: route.clone(), left, is_inherited: false });
    Some(route)
}

async fn check(step: &dyn PolicyStep, cx: &mut Context<'_>, visit: &mut Visit) -> Result<(), Stop> {
    match step.check(cx, visit) {
        Check::Ready(result) => result,
        Check::Pending(result) => result.await,
    }
}
