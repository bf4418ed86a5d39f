//! Dry run of request routing: the rule that selects the endpoint, the filters that apply, and the state of every
//! candidate upstream. Nothing is sent and no plugin is called.

mod view;

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::{HeaderMap, HeaderValue};
use piko_wire::{EndpointKey, Protocol, RouteKey, TenantId, headers};
use tokio::sync::watch;
pub(crate) use view::Explanation;
use view::{ErrorView, Row};

use crate::cluster::{Status, Table};
use crate::downstream::head::host;
use crate::error::Failure;
use crate::policy::set::PolicySummary;
use crate::policy::simulate::{self, SimulatedRequest};
use crate::proxy::filter::Report;
use crate::proxy::rules::Rules;
use crate::replicated::reservations::Reservations;
use crate::route::state::CandidateState;
use crate::route::{Destination, RequestedName, Router};
use crate::runtime::phase::Phase;

/// The parts of a request that select its listener.
#[derive(Debug, Clone, Copy)]
struct ExplainRequest<'q> {
    /// The name in `x-piko-endpoint`, or `tenant/name`.
    endpoint: Option<&'q str>,
    /// The requested host, with or without a port.
    host: Option<&'q str>,
    protocol: Protocol,
}

/// Explains requests using this node's rules and routing state.
pub(crate) struct Explainer {
    pub(crate) rules: Arc<ArcSwap<Rules>>,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) router: Arc<Router>,
    pub(crate) table: Arc<Table>,
    pub(crate) phase: watch::Receiver<Phase>,
}

impl Explainer {
    /// Explains how the request would be handled right now. The error describes invalid input.
    pub(crate) fn explain(
        &self,
        endpoint: Option<&str>,
        request: &SimulatedRequest,
    ) -> Result<Explanation, String> {
        let endpoint = endpoint.or(request.named_endpoint());
        let name = endpoint.filter(|_| request.tcp).or(request.host.as_deref());
        let reservations = self.reservations.table();
        let server_name = name.filter(|name| reservations.tls_endpoint(name).is_some());
        let by_server_name = server_name.map(|name| SimulatedRequest {
            tcp: true,
            host: Some(name.to_owned()),
            ..request.clone()
        });
        let (endpoint, request) =
            by_server_name.as_ref().map_or((endpoint, request), |request| (None, request));
        // A client that selects the endpoint by server name cannot send a token.
        let takes_token = by_server_name.is_none();
        let protocol = if request.tcp { Protocol::Tcp } else { Protocol::Http };
        let query = ExplainRequest { endpoint, host: request.host.as_deref(), protocol };
        let (rule, tenant, found) = self.find(query);
        let mut explanation = Explanation {
            node: self.table.local_id(),
            served: false,
            rule,
            endpoint: None,
            listener: None,
            protocol: query.protocol,
            error: None,
            policy: None,
            candidates: Vec::new(),
            plugins: Vec::new(),
            limits: Vec::new(),
            notes: Vec::new(),
        };
        if !self.phase.borrow().is_ready() {
            let note =
                "this node is not ready (starting, drained or shutting down), so load balancers skip it";
            explanation.notes.push(note.to_owned());
        }
        if let Some(claim) = name.and_then(|name| reservations.host(name)).filter(|claim| claim.is_reserved) {
            let note = format!("the host is reserved for {}, but no listener claims it now", claim.endpoint);
            explanation.notes.push(note);
        }
        match found {
            Ok(destination) => {
                if let Some(destination) =
                    self.explain_policy(&mut explanation, destination, request, takes_token)?
                {
                    self.explain_route(&mut explanation, &destination, query.protocol);
                }
            }
            Err(failure) => {
                self.explain_filters(&mut explanation, Report::default());
                explanation.error = Some(ErrorView::of(failure, None));
            }
        }
        if takes_token && !self.rules.load().keyed.is_empty() && explanation.policy.is_none() {
            let note = "clients need a token that permits the endpoint; check one with `piko token verify`";
            explanation.notes.push(note.to_owned());
        }
        if let Some(tenant) = tenant {
            explanation
                .notes
                .push(format!("the name is looked up among the endpoints of tenant {}", tenant.as_str()));
        }
        Ok(explanation)
    }

    /// The rules of every entry in `proxy.endpoints` that matches the endpoint.
    pub(crate) fn policy_of(&self, endpoint: &EndpointKey) -> Vec<PolicySummary> {
        self.rules.load().policy_set().summary(endpoint)
    }

    /// Evaluates the endpoint's policy, if it has one. Returns where the request goes, unless it is stopped.
    fn explain_policy(
        &self,
        explanation: &mut Explanation,
        destination: Destination,
        request: &SimulatedRequest,
        takes_token: bool,
    ) -> Result<Option<Destination>, String> {
        let rules = self.rules.load();
        if rules.policy_set().matching(&destination).is_empty() {
            return Ok(Some(destination));
        }
        explanation.endpoint = Some(destination.endpoint.to_string());
        let needs_token = takes_token && rules.needs_token(destination.endpoint.tenant.as_ref());
        let (verdict, destination) =
            simulate::run(rules.policy_set(), Some(&self.router), destination, request, needs_token)?;
        let failure = Failure::ALL.iter().find(|failure| Some(failure.reply().code) == verdict.code);
        explanation.error = failure.map(|failure| ErrorView::of(*failure, None));
        explanation.policy = Some(verdict);
        Ok(destination)
    }

    /// Resolves the endpoint as the proxy port would. Also returns a description of the rule, and the tenant.
    fn find(&self, query: ExplainRequest<'_>) -> (String, Option<TenantId>, Result<Destination, Failure>) {
        let ExplainRequest { endpoint, host, .. } = query;
        let rules = self.rules.load();
        let claimed = host.and_then(|host| Some(self.reservations.table().host(host)?.endpoint.clone()));
        if let (Some(EndpointKey { tenant, endpoint: id }), Some(host), None) = (&claimed, host, endpoint) {
            let found = self.router.resolve(tenant, &RequestedName::Exact(id.clone()));
            return (format!("the host {host} is a custom domain of {id}"), tenant.clone(), found);
        }
        let domain = claimed.map_or_else(|| rules.domains.tenant(host?).cloned(), |key| key.tenant);
        let mut head = HeaderMap::new();
        let mut tenant = domain;
        if let Some(name) = endpoint {
            // `tenant/name` simulates a client whose token names that tenant.
            let name = match name.split_once('/') {
                Some((owner, name)) => {
                    let Ok(owner) = owner.parse() else {
                        return (
                            format!("{owner:?} is not a valid tenant ID"),
                            None,
                            Err(Failure::InvalidEndpoint),
                        );
                    };
                    tenant = Some(owner);
                    name
                }
                None => name,
            };
            let Ok(value) = HeaderValue::from_str(name) else {
                return (
                    format!("{name:?} is not a valid header value"),
                    tenant,
                    Err(Failure::InvalidEndpoint),
                );
            };
            head.insert(headers::ENDPOINT, value);
        }
        let requested = host::find(&head, host, &rules.domains);
        let rule = match &requested {
            Ok(RequestedName::Exact(id)) => {
                format!("`x-piko-endpoint: {id}` names it and overrides the host")
            }
            Ok(RequestedName::Subdomain(name)) => {
                let host = host.unwrap_or_default().split(':').next().unwrap_or_default();
                let under = host.get(name.len() + 1..).unwrap_or_default();
                format!("{name:?} is the part of the host before the domain {under}")
            }
            Ok(RequestedName::Host(host)) => {
                format!("the first label of the host {host} (proxy.domains is empty), or a matching wildcard")
            }
            Err(Failure::MissingEndpoint) => match rules.domains.display_list() {
                display_list if display_list.is_empty() => {
                    "the host does not name an endpoint: it is an IP address or a single label".to_owned()
                }
                display_list => {
                    format!("the host is not a subdomain of any configured domain: {display_list}")
                }
            },
            Err(_) => "the requested name is not a valid endpoint name".to_owned(),
        };
        let found = requested.and_then(|requested| self.router.resolve(&tenant, &requested));
        (rule, tenant, found)
    }

    fn explain_route(&self, explanation: &mut Explanation, destination: &Destination, protocol: Protocol) {
        let listener = destination.listener();
        let route = listener.by(protocol);
        if listener != destination.endpoint {
            explanation.listener = Some(listener.to_string());
        }
        explanation.endpoint = Some(destination.endpoint.to_string());
        let (endpoint, listener) = (&destination.endpoint, &listener);
        self.explain_filters(
            explanation,
            Report { endpoint: Some(endpoint), listener: Some(listener), ..Report::default() },
        );
        let candidates = self.router.candidates(&route);
        explanation.served = candidates.iter().any(|candidate| {
            !matches!(
                candidate.state,
                CandidateState::Leaving | CandidateState::NoLink | CandidateState::AlsoLocal
            )
        });
        explanation.candidates =
            candidates.into_iter().map(|candidate| Row::of(candidate, &explanation.node)).collect();
        explanation.candidates.extend(self.unreachable_nodes(&route));
        if !explanation.served {
            let (failure, gone) = self.router.no_upstream_reason(&route, &[]);
            explanation.error = Some(ErrorView::of(failure, gone.map(|gone| gone.as_secs())));
        }
        explanation.notes.extend(self.same_name_notes(listener));
    }

    /// Walks the filters that the request would pass.
    fn explain_filters(&self, explanation: &mut Explanation, mut report: Report<'_>) {
        let policies = &self.rules.load().policies;
        policies
            .get(report.endpoint.map(|endpoint| policies.id(endpoint)).unwrap_or_default())
            .explain(&mut report);
        (explanation.plugins, explanation.limits) = (report.plugins, report.limits);
        explanation.notes.extend(report.notes);
    }

    /// Unreachable nodes whose last known state includes the route.
    fn unreachable_nodes(&self, route: &RouteKey) -> Vec<Row> {
        let nodes = self.table.nodes().into_iter().filter(|node| node.status == Status::Unreachable);
        let row = |node: crate::cluster::NodeView| {
            let listed = node.endpoints.get(route)?;
            Some(Row {
                node: node.identity.id.clone(),
                agent: None,
                addr: None,
                upstreams: listed.upstreams,
                state: "unreachable",
                priority: listed.priority,
                listener_policy: None,
                share: 0.0,
                inflight: 0,
                why: "the node is unreachable; these are its last known upstreams".to_owned(),
                tried_in_secs: None,
            })
        };
        nodes.filter_map(row).collect()
    }

    /// Notes on endpoints with the same name in other tenants, a common source of confusion.
    fn same_name_notes(&self, listener: &EndpointKey) -> Vec<String> {
        let mut owners: Vec<_> = self
            .table
            .nodes()
            .into_iter()
            .flat_map(|node| node.endpoints.into_keys())
            .map(|route| route.endpoint)
            .filter(|other| other.endpoint == listener.endpoint && other.tenant != listener.tenant)
            .map(|other| match other.tenant {
                Some(tenant) => {
                    format!("tenant {} has a separate endpoint with the same name", tenant.as_str())
                }
                None => "the default tenant has a separate endpoint with the same name".to_owned(),
            })
            .collect();
        owners.sort_unstable();
        owners.dedup();
        owners
    }
}
