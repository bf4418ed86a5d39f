//! Endpoint policies: each endpoint's filters and timeout, compiled once when the configuration loads.

use std::sync::Arc;
use std::time::Duration;

use piko_units::HumanDuration;
use piko_wire::EndpointKey;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;

use super::context::{PolicyId, RequestContext};
use super::endpoint_map::EndpointMap;
use super::filter::affinity::AffinityFilter;
use super::filter::concurrency::ConcurrencyFilter;
use super::filter::policy::{PolicyFilter, Stage};
use super::filter::request_id::RequestIdFilter;
use super::filter::server_timing::ServerTimingFilter;
use super::filter::wasm::{TargetPluginsFilter, WasmFilter};
use super::filter::{Filter, Flow, Report, Step};
use super::local_reply::LocalReply;
use crate::config::{EndpointConfig, ProxyConfig};
use crate::plugins::Plugins;
use crate::policy::set::PolicySet;
use crate::route::Router;
use crate::route::limiter::Limiter;

/// The parts of a node that filters use.
#[derive(Clone)]
pub(crate) struct FilterDeps {
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) plugins: Arc<Plugins>,
    pub(crate) router: Arc<Router>,
    pub(crate) policy_set: Arc<PolicySet>,
}

/// The policies of one configuration.
pub(super) struct Policies {
    /// The first is the default, for endpoints without `affinity`.
    all: Vec<EndpointPolicy>,
    ids: EndpointMap<PolicyId>,
    timeouts: Timeouts,
}

/// The filters of one endpoint.
pub(super) struct EndpointPolicy {
    filters: Vec<Box<dyn Filter>>,
}

/// One of the request hooks of [`Filter`].
type RequestHook =
    for<'a> fn(&'a (dyn Filter + 'static), &'a mut Session, &'a mut RequestContext) -> Step<'a, Flow>;

impl Policies {
    /// `config` has been validated.
    pub(super) fn compile(config: &ProxyConfig, deps: &FilterDeps) -> Policies {
        let mut all = vec![EndpointPolicy::compile(config, &EndpointConfig::default(), deps)];
        let ids = EndpointMap::new(config, |endpoint| {
            endpoint.affinity.as_ref()?;
            all.push(EndpointPolicy::compile(config, endpoint, deps));
            Some(PolicyId(all.len() - 1))
        });
        Policies { all, ids, timeouts: Timeouts::new(config) }
    }

    pub(super) fn id(&self, endpoint: &EndpointKey) -> PolicyId {
        self.ids.get(endpoint).copied().unwrap_or_default()
    }

    /// Time to the response head. `None` is unlimited.
    pub(super) fn timeout(&self, endpoint: &EndpointKey) -> Option<Duration> {
        self.timeouts.get(endpoint)
    }

    pub(super) fn get(&self, id: PolicyId) -> &EndpointPolicy {
        &self.all[id.0]
    }
}

impl EndpointPolicy {
    fn compile(config: &ProxyConfig, endpoint: &EndpointConfig, deps: &FilterDeps) -> EndpointPolicy {
        fn boxed(filter: impl Filter + 'static) -> Box<dyn Filter> {
            Box::new(filter)
        }
        // The pipeline. A filter that is not configured is absent and costs nothing. Responses pass from the bottom up, so
        // plugins see the request ID and `Server-Timing` but cannot remove the affinity cookie.
        let filters = [
            AffinityFilter::new(config, endpoint).map(boxed),
            Some(boxed(ConcurrencyFilter::new(deps.limiter.clone()))),
            PolicyFilter::new(&deps.policy_set, &deps.router, Stage::BeforePlugins).map(boxed),
            Some(boxed(WasmFilter::new(config, deps.plugins.clone(), deps.router.clone()))),
            PolicyFilter::new(&deps.policy_set, &deps.router, Stage::AfterPlugins).map(boxed),
            (!deps.policy_set.is_empty())
                .then(|| boxed(TargetPluginsFilter::new(config, deps.router.clone()))),
            PolicyFilter::new(&deps.policy_set, &deps.router, Stage::AfterTargetPlugins).map(boxed),
            RequestIdFilter::new(config.request_id).map(boxed),
            config.server_timing.then_some(ServerTimingFilter).map(boxed),
        ];
        EndpointPolicy { filters: filters.into_iter().flatten().collect() }
    }

    pub(super) fn early_request_filter(&self, session: &mut Session) -> Result<()> {
        self.filters.iter().try_for_each(|filter| filter.early_request_filter(session))
    }

    /// Runs one request hook of every filter, until a filter responds.
    pub(super) async fn run(
        &self,
        hook: RequestHook,
        session: &mut Session,
        ctx: &mut RequestContext,
    ) -> Result<Option<Box<LocalReply>>> {
        for filter in &self.filters {
            let flow = match hook(&**filter, session, ctx) {
                Step::Ready(flow) => flow?,
                Step::Pending(flow) => flow.await?,
            };
            if let Flow::Respond(reply) = flow {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    pub(super) async fn response_filter(
        &self,
        session: &Session,
        response: &mut ResponseHeader,
        ctx: &mut RequestContext,
    ) -> Result<()> {
        for filter in self.filters.iter().rev() {
            match filter.response_filter(session, response, ctx) {
                Step::Ready(done) => done?,
                Step::Pending(done) => done.await?,
            }
        }
        Ok(())
    }

    pub(super) fn local_reply_filter(
        &self,
        session: &Session,
        response: &mut ResponseHeader,
        ctx: &RequestContext,
    ) -> Result<()> {
        self.filters.iter().rev().try_for_each(|filter| filter.local_reply_filter(session, response, ctx))
    }

    pub(super) fn explain(&self, report: &mut Report<'_>) {
        self.filters.iter().for_each(|filter| filter.explain(report));
    }
}

struct Timeouts {
    default: HumanDuration,
    overrides: EndpointMap<HumanDuration>,
}

impl Timeouts {
    fn new(config: &ProxyConfig) -> Timeouts {
        Timeouts { default: config.timeout, overrides: EndpointMap::new(config, |endpoint| endpoint.timeout) }
    }

    fn get(&self, endpoint: &EndpointKey) -> Option<Duration> {
        self.overrides.get(endpoint).unwrap_or(&self.default).limit()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_may_override_the_timeout() {
        let own =
            |text: &str| EndpointConfig { timeout: Some(text.parse().unwrap()), ..EndpointConfig::default() };
        let config = ProxyConfig {
            endpoints: [
                ("reports", own("10m")),
                ("*.s3", own("5m")),
                ("log.s3", own("6m")),
                ("acme/watch", own("0")),
                ("plain", EndpointConfig::default()),
            ]
            .map(|(name, own)| (name.to_owned(), own))
            .into(),
            ..ProxyConfig::default()
        };
        let timeouts = Timeouts::new(&config);
        let seconds = |name: &str| timeouts.get(&name.parse().unwrap()).map(|timeout| timeout.as_secs());
        assert_eq!(seconds("reports"), Some(600));
        assert_eq!(seconds("acme/watch"), None);
        assert_eq!(seconds("a.b.s3"), Some(300));
        assert_eq!(seconds("log.s3"), Some(360));
        for other in ["watch", "acme/reports", "acme/a.s3", "plain", "other"] {
            assert_eq!(seconds(other), Some(60), "{other}");
        }
    }
}
