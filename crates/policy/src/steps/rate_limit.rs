//! `rate_limit`: the decision of when to count a request. `limit/rate/` does the counting.

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::{HeaderValue, header};
use piko_auth::RevocationList;
use piko_units::Invalid;
use piko_wire::EndpointKey;

use crate::config::RateLimitKey;
use crate::failure::Failure;
use crate::limit::rate::{RateDecision, RateLimiter, RateSubject};
use crate::request::Stop;
use crate::rule::Rule;
use crate::step::{Check, Compile, Context, PolicyStep, Source, Visit};

/// The argument of [`RateLimit`] that selects the limits by address.
pub(super) const BY_ADDRESS: bool = true;

/// The limits by address, or all others. The two run on either side of authentication.
pub(super) struct RateLimit<const IS_BY_ADDRESS: bool> {
    rule: Rule,
    limiter: RateLimiter,
    revocations: Arc<ArcSwap<RevocationList>>,
    enforce: bool,
}

impl<const IS_BY_ADDRESS: bool> Compile for RateLimit<IS_BY_ADDRESS> {
    fn compile(source: &mut Source<'_>) -> Result<Option<Self>, Invalid> {
        let config = source.config.rate_limit.as_ref();
        let Some(config) = config.filter(|config| (config.by == RateLimitKey::Address) == IS_BY_ADDRESS)
        else {
            return Ok(None);
        };
        let by = match &config.by {
            RateLimitKey::Address => "address",
            RateLimitKey::Identity => "identity",
            RateLimitKey::Endpoint => "endpoint",
            RateLimitKey::Header(name) => name,
        };
        let rule =
            source.rule("rate_limit", format!("{} requests per {}, by {by}", config.requests, config.per));
        let limiter = RateLimiter::new(&rule.name, config, source.store.clone());
        Ok(Some(RateLimit {
            rule,
            limiter,
            revocations: source.revocations.clone(),
            enforce: config.enforce,
        }))
    }
}

impl<const IS_BY_ADDRESS: bool> PolicyStep for RateLimit<IS_BY_ADDRESS> {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.rule]
    }

    fn check<'a>(&'a self, cx: &'a mut Context<'_>, visit: &'a mut Visit) -> Check<'a> {
        // A client whose token does not permit the endpoint must not use up the limit of those whose tokens do.
        if !IS_BY_ADDRESS && (cx.follows_preflight || !cx.effects.is_permitted) {
            return Check::Ready(Ok(()));
        }
        let Some(endpoint) = visit.endpoints.last() else { return Check::Ready(Ok(())) };
        // A request counts once for each endpoint, however often it is evaluated.
        if cx.effects.counted.iter().any(|(rule, counted)| *rule == self.rule.name && counted == endpoint) {
            return Check::Ready(Ok(()));
        }
        if cx.assumed.is_none() {
            return Check::Pending(Box::pin(self.count(cx, endpoint)));
        }

        // A simulation consumes no quota.
        cx.effects.counted.push((self.rule.name.clone(), endpoint.clone()));
        cx.effects.trace(&self.rule, "skipped");
        Check::Ready(Ok(()))
    }

    fn http_only(&self) -> Option<&'static str> {
        Some("rate_limit")
    }
}

impl<const IS_BY_ADDRESS: bool> RateLimit<IS_BY_ADDRESS> {
    async fn count(&self, cx: &mut Context<'_>, endpoint: &EndpointKey) -> Result<(), Stop> {
        let request = cx.request;
        let user = cx.effects.user().or_else(|| request.token.claims()?.get("sub")?.as_str());
        let plugin = cx.effects.identity.as_ref().and_then(|(_, identity)| identity.plugin.as_deref());
        let headers = &*request.headers(cx.edits);
        let generation = endpoint.tenant.as_ref().and_then(|id| self.revocations.load().deleted_at(id));
        let decision = self
            .limiter
            .check(RateSubject { endpoint, generation, client: request.client.ip(), user, plugin, headers })
            .await;
        // A denied request is not marked as counted, because a later attempt must deny it too.
        if matches!(decision, RateDecision::Allowed) || !self.enforce {
            cx.effects.counted.push((self.rule.name.clone(), endpoint.clone()));
        }
        match decision {
            RateDecision::Allowed => Ok(()),
            RateDecision::Limited { retry_after } => {
                let seconds = HeaderValue::from((retry_after.as_secs_f64().ceil() as u64).max(1));
                if self.enforce {
                    cx.effects.error_headers.push((header::RETRY_AFTER, seconds));
                }
                cx.violate(&self.rule, self.enforce, Failure::RateLimited)
            }
            RateDecision::StoreUnavailable => cx.violate(&self.rule, self.enforce, Failure::StoreUnavailable),
        }
    }
}
