//! What this node would do with a request, and why: which rule finds the endpoint, what sees the request on its way,
//! and every way to an upstream with what speaks against it. Nothing is sent, and no plugin is called.

mod view;

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::{HeaderMap, HeaderValue};
use piko_wire::{EndpointKey, Protocol, RouteKey, TenantId, headers};
use tokio::sync::watch;
pub(crate) use view::Explanation;
use view::{Refusal, Row};

use super::head::host;
use crate::cluster::{Status, Table};
use crate::error::Failure;
use crate::phase::Phase;
use crate::proxy::filter::Report;
use crate::proxy::rules::Rules;
use crate::route::state::CandidateState;
use crate::route::{Destination, RequestedName, Router};

/// The request that is asked about.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Question<'q> {
    /// The name in `x-piko-endpoint`, or `tenant/name`.
    pub(crate) endpoint: Option<&'q str>,
    /// The host that the client asks, with or without a port.
    pub(crate) host: Option<&'q str>,
    pub(crate) protocol: Protocol,
}

/// Explains by the rules of one node.
pub(crate) struct Explainer {
    pub(crate) rules: Arc<ArcSwap<Rules>>,
    pub(crate) router: Arc<Router>,
    pub(crate) table: Arc<Table>,
    pub(crate) phase: watch::Receiver<Phase>,
}

impl Explainer {
    /// What would become of the request, as things are.
    pub(crate) fn explain(&self, question: Question<'_>) -> Explanation {
        let (rule, tenant, found) = self.find(question);
        let mut explained = Explanation {
            node: self.table.local_id(),
            served: false,
            rule,
            endpoint: None,
            listener: None,
            protocol: question.protocol,
            error: None,
            ways: Vec::new(),
            plugins: Vec::new(),
            limits: Vec::new(),
            notes: Vec::new(),
        };
        if !self.phase.borrow().is_ready() {
            let words =
                "this node is not ready (it starts, is drained, or leaves): balancers send it nothing";
            explained.notes.push(words.to_owned());
        }
        match found {
            Ok(destination) => self.follow(&mut explained, &destination, question.protocol),
            Err(failure) => {
                self.ask_filters(&mut explained, Report::default());
                explained.error = Some(Refusal::of(failure, None));
            }
        }
        if self.rules.load().requires_tokens {
            let words =
                "clients need a token that permits the endpoint: `piko token verify` asks whether one does";
            explained.notes.push(words.to_owned());
        }
        if let Some(tenant) = tenant {
            explained
                .notes
                .push(format!("the name is looked up among the endpoints of tenant {}", tenant.as_str()));
        }
        explained
    }

    /// The endpoint, by the rules of the proxy port, and in words by which of them.
    fn find(&self, question: Question<'_>) -> (String, Option<TenantId>, Result<Destination, Failure>) {
        let Question { endpoint, host, .. } = question;
        let rules = self.rules.load();
        let domain = host.and_then(|host| rules.domains.tenant(host)).cloned();
        let mut head = HeaderMap::new();
        let mut tenant = domain;
        if let Some(name) = endpoint {
            // A tenant before it: as one whose token says so would ask.
            let name = match name.split_once('/') {
                Some((owner, name)) => {
                    let Ok(owner) = owner.parse() else {
                        return (format!("{owner:?} is no tenant"), None, Err(Failure::InvalidEndpoint));
                    };
                    tenant = Some(owner);
                    name
                }
                None => name,
            };
            let Ok(value) = HeaderValue::from_str(name) else {
                return (format!("{name:?} is no header's value"), tenant, Err(Failure::InvalidEndpoint));
            };
            head.insert(headers::ENDPOINT, value);
        }
        let asked = host::find(&head, host, &rules.domains);
        let rule = match &asked {
            Ok(RequestedName::Exact(id)) => {
                format!("`x-piko-endpoint: {id}` names it, and wins over any host")
            }
            Ok(RequestedName::Under(name)) => {
                let host = host.unwrap_or_default().split(':').next().unwrap_or_default();
                let under = host.get(name.len() + 1..).unwrap_or_default();
                format!("{name:?} is what the host has before the domain {under}")
            }
            Ok(RequestedName::Host(host)) => {
                format!("the first label of the host {host} (proxy.domains is empty), or a wildcard above it")
            }
            Err(Failure::MissingEndpoint) => match rules.domains.shown() {
                shown if shown.is_empty() => {
                    "the host names none: it is an address, or a single label".to_owned()
                }
                shown => format!("the host names none: it is below none of the domains {shown}"),
            },
            Err(_) => "what is asked for can be no endpoint's name".to_owned(),
        };
        let found = asked.and_then(|asked| self.router.resolve(&tenant, &asked));
        (rule, tenant, found)
    }

    fn follow(&self, explained: &mut Explanation, destination: &Destination, protocol: Protocol) {
        let listener = destination.listener();
        let route = listener.by(protocol);
        if listener != destination.endpoint {
            explained.listener = Some(listener.to_string());
        }
        explained.endpoint = Some(destination.endpoint.to_string());
        let (endpoint, listener) = (&destination.endpoint, &listener);
        self.ask_filters(
            explained,
            Report { endpoint: Some(endpoint), listener: Some(listener), ..Report::default() },
        );
        let ways = self.router.candidates(&route);
        explained.served = ways.iter().any(|way| {
            !matches!(way.state, CandidateState::Leaving | CandidateState::NoLink | CandidateState::AlsoHere)
        });
        explained.ways = ways.into_iter().map(|way| Row::of(way, &explained.node)).collect();
        explained.ways.extend(self.out_of_reach(&route));
        if !explained.served {
            let (failure, gone) = self.router.no_upstream_reason(&route, &[]);
            explained.error = Some(Refusal::of(failure, gone.map(|gone| gone.as_secs())));
        }
        explained.notes.extend(self.namesakes(listener));
    }

    /// Walks the filters that the request would pass.
    fn ask_filters(&self, explained: &mut Explanation, mut report: Report<'_>) {
        let policies = &self.rules.load().policies;
        policies
            .get(report.endpoint.map(|endpoint| policies.id(endpoint)).unwrap_or_default())
            .explain(&mut report);
        (explained.plugins, explained.limits) = (report.plugins, report.limits);
        explained.notes.extend(report.notes);
    }

    /// Nodes that had it when they were last heard of.
    fn out_of_reach(&self, route: &RouteKey) -> Vec<Row> {
        let nodes = self.table.nodes().into_iter().filter(|node| node.status == Status::Unreachable);
        let row = |node: crate::cluster::NodeView| {
            let listed = node.endpoints.get(route)?;
            Some(Row {
                node: node.identity.id.clone(),
                agent: None,
                addr: None,
                upstreams: listed.upstreams,
                state: "unreachable",
                share: 0.0,
                inflight: 0,
                why: "the node does not answer; it had these when it was last heard of".to_owned(),
                tried_in_secs: None,
            })
        };
        nodes.filter_map(row).collect()
    }

    /// The same name in other tenants: a common mistake.
    fn namesakes(&self, listener: &EndpointKey) -> Vec<String> {
        let mut owners: Vec<_> = self
            .table
            .nodes()
            .into_iter()
            .flat_map(|node| node.endpoints.into_keys())
            .map(|route| route.endpoint)
            .filter(|other| other.endpoint == listener.endpoint && other.tenant != listener.tenant)
            .map(|other| match other.tenant {
                Some(tenant) => {
                    format!("tenant {} has an endpoint of that name, too: it is another", tenant.as_str())
                }
                None => "the default tenant has an endpoint of that name, too: it is another".to_owned(),
            })
            .collect();
        owners.sort_unstable();
        owners.dedup();
        owners
    }
}
