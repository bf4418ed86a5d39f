//! The compiled routing and policy configuration, shared by the proxy port and `/status/explain`.

use std::sync::Arc;

use super::head::host::Domains;
use super::limiter::Limiter;
use super::policy::{FilterDeps, Policies};
use crate::config::ProxyConfig;
use crate::metrics::Metrics;
use crate::plugins::Plugins;
use crate::route::Router;

/// The rules of one configuration. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Rules {
    pub(super) domains: Domains,
    pub(super) policies: Arc<Policies>,
    /// Clients of at least one tenant need a token.
    pub(super) requires_tokens: bool,
    deps: FilterDeps,
}

impl Rules {
    /// `config` has been validated.
    pub(crate) fn new(
        config: &ProxyConfig,
        metrics: &Arc<Metrics>,
        plugins: Arc<Plugins>,
        router: Arc<Router>,
    ) -> Rules {
        let limiter = Arc::new(Limiter::new(config, metrics.clone()));
        Rules::compile(config, FilterDeps { limiter, plugins, router })
    }

    /// The rules after a reload from `old` to `new`. If the limits changed, requests in flight no longer count.
    pub(super) fn reload(&self, old: &ProxyConfig, new: &ProxyConfig, metrics: &Arc<Metrics>) -> Rules {
        let mut deps = self.deps.clone();
        if new.limits != old.limits || new.endpoints != old.endpoints {
            deps.limiter = Arc::new(Limiter::new(new, metrics.clone()));
        }
        Rules::compile(new, deps)
    }

    fn compile(config: &ProxyConfig, deps: FilterDeps) -> Rules {
        let tenants = config.tenants().map(|(id, tenant)| (id, &tenant.domains[..]));
        Rules {
            domains: Domains::new(&config.domains, tenants),
            policies: Arc::new(Policies::compile(config, &deps)),
            requires_tokens: config.requires_tokens(),
            deps,
        }
    }
}
