//! One compiled entry of `proxy.endpoints`.

use std::sync::Arc;

use piko_store::StoreHandle;
use piko_units::Invalid;

use super::auth::any_of::AnyOf;
use super::auth::method::{Loaded, Method};
use super::cors::Cors;
use super::headers::HeaderEdits;
use super::limit::bandwidth::Bandwidth;
use super::limit::rate::RateLimiter;
use super::route::Route;
use super::rule::Rule;
use crate::config::{AccessConfig, EndpointConfig, RateLimitConfig, RateLimitKey};
use crate::matcher::networks::Networks;

pub(crate) struct Entry {
    pub(crate) pattern: String,
    pub(crate) internal: Option<Rule>,
    pub(crate) deny_ips: Option<(Rule, Networks)>,
    pub(crate) allow_ips: Option<(Rule, Networks)>,
    pub(crate) any_of: Option<AnyOf>,
    /// `access.enforce`.
    pub(crate) enforces_access: bool,
    pub(crate) rate_limit: Option<RateLimit>,
    pub(crate) routes: Vec<Route>,
    pub(crate) max_body: Option<(Rule, u64)>,
    pub(crate) bandwidth: Option<(Rule, Bandwidth)>,
    pub(crate) cors: Option<(Rule, Cors)>,
    pub(crate) request_headers: Option<(Rule, HeaderEdits)>,
    pub(crate) response_headers: Option<(Rule, HeaderEdits)>,
}

pub(crate) struct RateLimit {
    pub(crate) rule: Rule,
    pub(crate) limiter: RateLimiter,
    pub(crate) enforce: bool,
    /// A limit by address shields authentication. Any other must not be used up by anonymous clients.
    pub(crate) precedes_auth: bool,
}

impl Entry {
    /// `config` has been validated. Without `loaded`, no file is opened.
    pub(crate) fn new(
        pattern: &str,
        config: &EndpointConfig,
        store: &Arc<StoreHandle>,
        mut loaded: Option<&mut Loaded>,
    ) -> Result<Entry, Invalid> {
        let rule = |key: &str, summary: String| Rule::new(pattern, key, summary);
        let invalid =
            |key: &str, message: String| Invalid::new(format!("proxy.endpoints.{pattern}.{key}"), message);
        let ips = |key: &str, list: Option<&Vec<String>>| {
            let networks = list.filter(|list| !list.is_empty()).map(|list| Networks::parse(list)).transpose();
            Ok(networks
                .map_err(|e| invalid(key, e))?
                .map(|networks| (rule(key, networks.to_string()), networks)))
        };
        let edits = |key: &str, edits: Option<HeaderEdits>| Some((rule(key, "edit headers".into()), edits?));
        let default_access = AccessConfig::default();
        let (access, headers) = (config.access.as_ref().unwrap_or(&default_access), config.headers.as_ref());
        let mut methods = Vec::new();
        for (i, method) in access.any_of.iter().flatten().enumerate() {
            let key = format!("access.any_of[{i}]");
            let method = Method::new(method, loaded.as_deref_mut()).map_err(|e| invalid(&key, e))?;
            methods.push((rule(&key, method.summary()), method));
        }
        let names: Vec<_> = methods.iter().map(|(_, method)| method.name()).collect();
        let any_of = AnyOf { rule: rule("access.any_of", format!("one of: {}", names.join(", "))), methods };
        Ok(Entry {
            pattern: pattern.to_owned(),
            internal: config.internal.then(|| rule("internal", "hidden from clients".into())),
            deny_ips: ips("access.deny_ips", Some(&access.deny_ips))?,
            allow_ips: ips("access.allow_ips", access.allow_ips.as_ref())?,
            any_of: access.any_of.is_some().then_some(any_of),
            enforces_access: access.enforce,
            rate_limit: config.rate_limit.as_ref().map(|limit| RateLimit::new(pattern, limit, store)),
            routes: config
                .routes
                .iter()
                .enumerate()
                .map(|(i, route)| Route::new(pattern, i, route))
                .collect(),
            max_body: config.max_body.map(|max| (rule("max_body", max.to_string()), max.0)),
            bandwidth: config
                .bandwidth
                .map(|rate| (rule("bandwidth", format!("{rate}/s")), Bandwidth::new(rate.0))),
            cors: config.cors.as_ref().map(|cors| (rule("cors", cors.origins.join(", ")), Cors::new(cors))),
            request_headers: edits(
                "headers.request",
                headers.and_then(|headers| HeaderEdits::new(&headers.request)),
            ),
            response_headers: edits(
                "headers.response",
                headers.and_then(|headers| HeaderEdits::new(&headers.response)),
            ),
        })
    }

    /// Every rule, in the order of evaluation.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rule> {
        fn of<T>(rule: &Option<(Rule, T)>) -> Option<&Rule> {
            rule.as_ref().map(|(rule, _)| rule)
        }
        let rate_limit = self.rate_limit.as_ref().map(|limit| &limit.rule);
        let first =
            [self.internal.as_ref(), of(&self.deny_ips), of(&self.allow_ips), rate_limit, of(&self.cors)];
        let methods = self.any_of.iter().flat_map(|any_of| &any_of.methods).map(|(rule, _)| rule);
        let last =
            [of(&self.max_body), of(&self.bandwidth), of(&self.request_headers), of(&self.response_headers)];
        let routes = self.routes.iter().map(|route| &route.rule);
        first.into_iter().flatten().chain(methods).chain(routes).chain(last.into_iter().flatten())
    }
}

impl RateLimit {
    fn new(pattern: &str, config: &RateLimitConfig, store: &Arc<StoreHandle>) -> RateLimit {
        let by = match &config.by {
            RateLimitKey::Address => "address",
            RateLimitKey::Identity => "identity",
            RateLimitKey::Endpoint => "endpoint",
            RateLimitKey::Header(name) => name,
        };
        let rule = Rule::new(
            pattern,
            "rate_limit",
            format!("{} requests per {}, by {by}", config.requests, config.per),
        );
        RateLimit {
            limiter: RateLimiter::new(&rule.name, config, store.clone()),
            rule,
            enforce: config.enforce,
            precedes_auth: config.by == RateLimitKey::Address,
        }
    }
}
