//! The compiled routing and policy configuration, shared by the proxy port and `/status/explain`.

use std::sync::Arc;

use piko_wire::TenantId;

use super::policy::{FilterDeps, Policies};
use crate::config::ProxyConfig;
use crate::downstream::head::host::Domains;
use crate::metrics::Metrics;
use crate::plugins::Plugins;
use crate::policy::set::PolicySet;
use crate::route::Router;
use crate::route::limiter::Limiter;

/// The rules of one configuration. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Rules {
    pub(super) domains: Domains,
    pub(super) policies: Arc<Policies>,
    /// The tenants with their own keys, and `None` if `proxy.auth` covers all.
    pub(super) keyed: Arc<[Option<TenantId>]>,
    deps: FilterDeps,
}

impl Rules {
    /// `config` has been validated.
    pub(crate) fn new(
        config: &ProxyConfig,
        metrics: &Arc<Metrics>,
        plugins: Arc<Plugins>,
        router: Arc<Router>,
        policy_set: Arc<PolicySet>,
    ) -> Rules {
        let limiter = Arc::new(Limiter::new(config, metrics.clone()));
        Rules::compile(config, FilterDeps { limiter, plugins, router, policy_set })
    }

    /// The rules after a reload from `old` to `new`. If the limits changed, requests in flight no longer count.
    pub(super) fn reload(
        &self,
        old: &ProxyConfig,
        new: &ProxyConfig,
        policy_set: Arc<PolicySet>,
        metrics: &Arc<Metrics>,
    ) -> Rules {
        let mut deps = FilterDeps { policy_set, ..self.deps.clone() };
        if new.limits != old.limits || !in_flight(new).eq(in_flight(old)) {
            deps.limiter = Arc::new(Limiter::new(new, metrics.clone()));
        }
        Rules::compile(new, deps)
    }

    pub(crate) fn policy_set(&self) -> &Arc<PolicySet> {
        &self.deps.policy_set
    }

    /// Whether this tenant's clients need a token, unless a policy replaces it.
    pub(super) fn needs_token(&self, tenant: Option<&TenantId>) -> bool {
        self.keyed.iter().any(|keyed| keyed.is_none() || keyed.as_ref() == tenant)
    }

    fn compile(config: &ProxyConfig, deps: FilterDeps) -> Rules {
        let tenants = config.tenants().filter(|(_, tenant)| tenant.auth.is_enabled()).map(|(id, _)| Some(id));
        Rules {
            domains: Domains::of(config),
            policies: Arc::new(Policies::compile(config, &deps)),
            keyed: tenants.chain(config.auth.is_enabled().then_some(None)).collect(),
            deps,
        }
    }
}

fn in_flight(config: &ProxyConfig) -> impl Iterator<Item = (&String, u32)> {
    config.endpoints.iter().filter_map(|(pattern, endpoint)| Some((pattern, endpoint.in_flight?)))
}
