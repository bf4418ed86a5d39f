//! Dry run of request routing: the rule that selects the endpoint, the policy and plugins that apply, and the state of every
//! candidate upstream. Nothing is sent and no plugin is called.

mod plugins;
mod view;

use std::sync::Arc;

use piko_policy::{Failure, PolicySummary, ResolvedEndpoint, Simulated, SimulatedRequest, Simulation};
use piko_wire::{EndpointKey, Protocol, RouteId};
use tokio::sync::watch;
pub(crate) use view::Explanation;
use view::{ErrorView, Row};

use crate::cluster::{Status, Table};
use crate::route::Router;
use crate::route::limiter::Usage;
use crate::route::state::CandidateState;
use crate::runtime::phase::Phase;
use crate::snapshot::{Current, Snapshot};

/// Explains requests using this node's snapshot and routing state.
pub(crate) struct Explainer {
    pub(crate) snapshot: Current,
    pub(crate) router: Arc<Router>,
    pub(crate) table: Arc<Table>,
    pub(crate) phase: watch::Receiver<Phase>,
}

impl Explainer {
    /// Explains how the request would be handled right now. `is_udp` makes a TCP request a UDP flow. The error
    /// describes invalid input.
    pub(crate) fn explain(
        &self,
        endpoint: Option<&str>,
        request: &SimulatedRequest,
        is_udp: bool,
    ) -> Result<Explanation, String> {
        let snapshot = self.snapshot.load();
        let policies = &*snapshot.policies;
        let hosts = snapshot.reservations.load();
        let Simulated {
            selection,
            tenant,
            protocol,
            takes_token,
            requested,
            destination,
            via,
            plugin_methods,
            addr,
            failure,
            verdict,
        } = Simulation { set: policies, hosts: &**hosts, endpoints: &*self.router }.run(endpoint, request)?;
        let requested = requested.map(|requested| requested.endpoint);
        let has_rules = requested.as_ref().is_some_and(|endpoint| policies.policy(endpoint).has_rules());
        let mut explanation = Explanation {
            node: self.table.local_id(),
            served: false,
            rule: selection,
            endpoint: requested.as_ref().map(EndpointKey::to_string),
            listener: None,
            destination: addr.as_ref().map(ToString::to_string),
            protocol: match protocol {
                Protocol::Http => "http",
                Protocol::Tcp if is_udp => "udp",
                Protocol::Tcp => "tcp",
            },
            error: failure.map(|failure| ErrorView::of(failure, None)),
            policy: (has_rules || verdict.rule.is_some()).then_some(verdict),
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
        if addr.is_some() && failure.is_none() {
            let note =
                "the destination must also be in the listener's `destinations`, which only the agent knows";
            explanation.notes.push(note.to_owned());
        }
        let name = match endpoint {
            Some(endpoint) if request.tcp => Some(endpoint),
            _ => request.host.as_deref(),
        };
        if let Some(owner) = name.and_then(|name| hosts.host(name)).filter(|owner| owner.is_reserved) {
            let note = format!("the host is reserved for {}, but no listener claims it now", owner.endpoint);
            explanation.notes.push(note);
        }
        match destination {
            Some(destination) => {
                let listener = destination.listener();
                let route =
                    if is_udp { self.router.flow_route(&listener) } else { listener.by(protocol).into() };
                explanation.plugins =
                    plugins::in_order(&snapshot, Some(&destination.endpoint), &via, &plugin_methods);
                explanation.notes.extend(plugins::grant_notes(
                    &snapshot,
                    &self.router,
                    &route,
                    &explanation.plugins,
                ));
                self.explain_route(&mut explanation, &snapshot, &destination, &route);
            }
            // A plugin may choose one.
            None if failure == Some(Failure::MissingEndpoint) => {
                explanation.plugins = plugins::in_order(&snapshot, None, &[], &[])
            }
            // A plugin may choose one that the token permits.
            None if failure == Some(Failure::NotPermitted) && via.is_empty() => {
                explanation.plugins = plugins::in_order(&snapshot, requested.as_ref(), &[], &plugin_methods)
            }
            None if request.via.as_deref() != Some("plugin") => {
                explanation.notes.extend(plugins::method_note(&plugin_methods));
            }
            None => {}
        }
        if takes_token && policies.keys.needs_token(tenant.as_ref()) && !has_rules {
            let note = "clients need a token that permits the endpoint; assume one with `--via token`, or check one with \
                        `piko token verify`";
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
        self.snapshot.load().policies.policy(endpoint).summary()
    }

    fn explain_route(
        &self,
        explanation: &mut Explanation,
        snapshot: &Snapshot,
        destination: &ResolvedEndpoint,
        route: &RouteId,
    ) {
        let listener = destination.listener();
        if listener != destination.endpoint {
            explanation.listener = Some(listener.to_string());
        }
        explanation.endpoint = Some(destination.endpoint.to_string());
        explanation.limits =
            snapshot.limiter.usage(&listener, snapshot.policies.policy(&listener).in_flight());
        if explanation.limits.iter().any(Usage::is_full) {
            let note =
                "a limit is reached: requests wait for a permit (proxy.limits.queue_timeout), or get 503";
            explanation.notes.push(note.to_owned());
        }
        let has_affinity = snapshot.policies.policy(&destination.endpoint).affinity().is_some();
        let candidates = self.router.candidates(route, has_affinity);
        explanation.served = candidates.iter().any(|candidate| {
            !matches!(
                candidate.state,
                CandidateState::NotAccepting | CandidateState::NoLink | CandidateState::AlsoLocal
            )
        });
        explanation.candidates =
            candidates.into_iter().map(|candidate| Row::of(candidate, &explanation.node)).collect();
        explanation.candidates.extend(self.unreachable_nodes(route));
        if !explanation.served {
            let (failure, gone) = self.router.no_upstream_reason(route, &Default::default());
            explanation.error = Some(ErrorView::of(failure, gone.map(|gone| gone.as_secs())));
        }
        explanation.notes.extend(self.same_name_notes(&listener));
    }

    /// Unreachable nodes whose last known state includes the route.
    fn unreachable_nodes(&self, route: &RouteId) -> Vec<Row> {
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
