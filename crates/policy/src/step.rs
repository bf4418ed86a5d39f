//! The interface of a policy step, and what a step can see and change.

use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use piko_auth::RevocationList;
use piko_body::BodyStream;
use piko_login::Logins;
use piko_store::StoreHandle;
use piko_units::Invalid;
use piko_wire::EndpointKey;
use piko_wire::header_log::HeaderLog;
use pingora_http::ResponseHeader;
use prometheus::IntCounterVec;

use crate::auth::file_credential::Proof;
use crate::auth::method::Loaded;
use crate::auth::plugin::AuthPlugins;
use crate::config::EndpointConfig;
use crate::cors::Cors;
use crate::effects::Effects;
use crate::failure::Failure;
use crate::request::body::Body;
use crate::request::{Assumed, PolicyRequest, Stop};
use crate::resolve::destination::ResolvedEndpoint;
use crate::route::Route;
use crate::rule::{Decision, Rule};

/// One policy of one entry. Every hook does nothing by default.
pub(crate) trait PolicyStep: Send + Sync {
    /// Returns the step's rules, for display.
    fn rules(&self) -> Vec<&Rule> {
        Vec::new()
    }

    /// Returns the rules that the step's decisions are counted under.
    fn counted_rules(&self) -> Vec<&Rule> {
        self.rules()
    }

    /// Decides on a request. It runs again whenever a route or a plugin changes the endpoint, the path or the method.
    fn check<'a>(&'a self, _: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        Check::Ready(Ok(()))
    }

    /// Rejects a request body by its length, before any of it is forwarded.
    fn check_length(&self, _: u64) -> Result<(), &Rule> {
        Ok(())
    }

    /// Whether this `Authorization` value is meant for the step, and so for neither plugins nor services.
    fn owns(&self, _: &HeaderValue) -> bool {
        false
    }

    /// Decides whether a request that was admitted earlier with this proof may stay open. Returns `None` for a step
    /// that verifies no credentials.
    fn trust_in(&self, _: &Proof) -> Option<Trust> {
        None
    }

    /// Records the step's edits of the request's headers. It is called as soon as the step's entry matches.
    fn record_edits(&self, _: &Visit, _: &mut HeaderLog) {}

    /// Undoes the step's own edits of an earlier response, where the upstream request echoes them.
    fn restore_echoed_values(&self, _: &mut HeaderMap) {}

    /// Edits the head of a response, including one that the node generates.
    fn edit_response(&self, _: &mut ResponseHeader) {}

    /// Adds the step's filters to the chain of a body.
    fn add_body_filters(&self, _: &Visit, _: Body, _: &mut BodyStream) {}

    /// Returns the limit that [`PolicyStep::check_length`] enforces.
    fn max_length(&self) -> Option<u64> {
        None
    }

    /// Returns the entry's CORS policy, if this is the step that holds it.
    fn cors(&self) -> Option<&Cors> {
        None
    }

    /// Whether every client must authenticate to pass the step.
    fn authenticates(&self) -> bool {
        false
    }

    /// Returns the names of the step's rules that keep out an anonymous client, for display.
    fn guards(&self) -> Vec<&'static str> {
        Vec::new()
    }

    /// Returns the step's configuration key if a client could bypass the step by sending HTTP over a TCP connection.
    fn http_only(&self) -> Option<&'static str> {
        None
    }
}

/// A step that an entry can configure.
pub(crate) trait Compile: PolicyStep + Sized + 'static {
    /// Compiles the step. Returns `None` if the entry does not configure it, so that it costs requests nothing.
    fn compile(source: &mut Source<'_>) -> Result<Option<Self>, Invalid>;
}

/// The result of [`PolicyStep::check`]. Unlike with `async_trait`, a step that does not wait allocates nothing.
pub(crate) enum Check<'a> {
    Ready(Result<(), Stop>),
    Pending(BoxFuture<'a, Result<(), Stop>>),
}

/// A step's verdict on a credential that admitted a request under an earlier configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    Kept,
    Withdrawn,
}

/// A validated entry of `proxy.endpoints`, with the shared state that its steps are compiled against.
pub(crate) struct Source<'a> {
    pub(crate) pattern: &'a str,
    pub(crate) config: &'a EndpointConfig,
    pub(crate) store: &'a Arc<StoreHandle>,
    pub(crate) revocations: &'a Arc<ArcSwap<RevocationList>>,
    /// The methods that are loaded so far. It is `None` for a simulation, which may open no file.
    pub(crate) loaded: Option<&'a mut Loaded>,
}

/// The party that has chosen an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Client,
    Route,
    Plugin,
}

/// A request at one endpoint.
pub(crate) struct Context<'a> {
    pub(crate) request: &'a PolicyRequest<'a>,
    pub(crate) destination: &'a ResolvedEndpoint,
    pub(crate) effects: &'a mut Effects,
    pub(crate) edits: &'a mut HeaderLog,
    pub(crate) logins: Option<&'a Logins>,
    /// The plugins that `any_of` may call. It is `None` in a simulation.
    pub(crate) plugins: Option<&'a mut dyn AuthPlugins>,
    /// Whether plugins must not see the client's `Authorization`, because it is a password for one of this endpoint's
    /// entries. It is set only if an entry names a plugin.
    pub(crate) hides_password: bool,
    pub(crate) decisions: &'a IntCounterVec,
    /// The assumed credential if the request is simulated. A step then does no I/O and consumes no quota.
    pub(crate) assumed: Option<Assumed<'a>>,
    pub(crate) origin: Origin,
    /// Whether the request is a preflight on its way to an endpoint that responds to it. It then skips authentication.
    pub(crate) follows_preflight: bool,
    /// Whether this endpoint's CORS policy applies, because no earlier endpoint has one.
    pub(crate) selects_cors: bool,
    /// Whether a policy of this endpoint has taken the place of `proxy.auth`.
    pub(crate) replaces_token: bool,
    /// Whether the method `token` of this endpoint's `any_of` has accepted the client's token.
    pub(crate) has_accepted_token: bool,
    /// Whether the operator has let the previous endpoint's clients through to this one.
    pub(crate) inherits: bool,
    /// Whether this endpoint has already permitted the request, and only its target or method has changed since.
    pub(crate) stays: bool,
    /// The rule that hides the endpoint from this request.
    pub(crate) hidden_by: Option<&'a Rule>,
}

/// The progress of a request through one entry.
#[derive(Clone, Default)]
pub(crate) struct Visit {
    /// The entry's number among those that the request has met, which identifies it as an author of header edits.
    pub(crate) number: usize,
    /// Whether the entry spells the endpoint's name exactly. Otherwise it may restrict, but must grant nothing.
    pub(crate) is_exact: bool,
    /// Whether the entry is from a dynamic source, and so cannot open what the file closes.
    pub(crate) is_dynamic: bool,
    /// Whether the entry may take the place of the token that the endpoint's tenant requires.
    pub(crate) replaces_token: bool,
    /// The endpoints at which the entry has applied, as limits count them. The last is the latest.
    pub(crate) endpoints: Vec<EndpointKey>,
    /// Whether the entry matches the current endpoint.
    pub(crate) is_current: bool,
    /// Whether the last endpoint that the entry has matched did not permit the request.
    pub(crate) was_not_permitted: bool,
    /// Whether a plugin has led from the entry's endpoint to one that must not get the entry's credentials.
    pub(crate) is_left: bool,
    /// The route that matches at the current endpoint.
    pub(crate) route: Option<Arc<Route>>,
    /// The routes that have forwarded the request. Each does so only once in an attempt, which rules out loops.
    pub(crate) routes_taken: Vec<TakenRoute>,
    /// Whether a public route of the entry exempts the request from authentication at the current endpoint.
    pub(crate) is_public: bool,
    /// Whether the entry also matched the endpoint directly before the current one, and the request was public there.
    pub(crate) was_public: bool,
    /// Whether the entry has authenticated the client in a way that holds for any endpoint, path and request method.
    pub(crate) is_authenticated: bool,
}

/// A route that has forwarded the request.
#[derive(Clone)]
pub(crate) struct TakenRoute {
    pub(crate) route: Arc<Route>,
    /// The endpoint that the route has led away from. It is `None` if the route has only stripped a prefix.
    pub(crate) left: Option<EndpointKey>,
    /// Whether the route was taken before the checkpoint of this attempt. It then applies again if the request returns
    /// to the endpoint in `left`.
    pub(crate) is_inherited: bool,
}

impl Source<'_> {
    /// Names a rule after its key within the entry. `summary` must have no secrets.
    pub(crate) fn rule(&self, key: &str, summary: String) -> Rule {
        Rule::new(self.pattern, key, summary)
    }

    /// Returns the error for a key within the entry.
    pub(crate) fn invalid(&self, key: &str, message: String) -> Invalid {
        Invalid::new(format!("proxy.endpoints.{}.{key}", self.pattern), message)
    }
}

impl Context<'_> {
    /// Records that the request breaks a rule, and stops it if the rule is enforced.
    pub(crate) fn violate(&mut self, rule: &Rule, enforce: bool, stop: impl Into<Stop>) -> Result<(), Stop> {
        self.record(rule, Decision::of_violation(enforce));
        if enforce { Err(stop.into()) } else { Ok(()) }
    }

    /// Records that the request breaks a rule that is always enforced, and stops it.
    pub(crate) fn deny(&mut self, rule: &Rule, failure: Failure) -> Result<(), Stop> {
        self.record(rule, Decision::Denied);
        Err(Stop::Fail(failure))
    }

    /// Records a decision for the access log, and counts it unless the request is simulated.
    pub(crate) fn record(&mut self, rule: &Rule, decision: Decision) {
        if self.assumed.is_none() {
            rule.count(decision, self.decisions);
        }
        self.effects.note(rule, decision);
    }
}
