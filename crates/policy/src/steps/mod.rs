//! The policy steps, in the order in which a request passes them.

mod any_of;
mod bandwidth;
pub(crate) mod closed;
mod compress;
mod cors;
mod destinations;
mod headers;
mod internal;
mod ip_lists;
mod max_body;
mod rate_limit;
mod routes;
mod token;

use piko_units::Invalid;

use crate::step::{Compile, PolicyStep, Source};

/// A step runs for all entries that match the endpoint, from least to most specific, before the next one starts. The
/// first denial ends the request. A route that forwards it starts over at the top.
pub(crate) const STEPS: &[Stage] = &[
    // At `CLOSED`. No key configures it.
    Stage::PerEntry(|_| Ok(None)),
    // Decides nothing yet: a browser can read a denial only if it has CORS headers.
    per_entry::<cors::SelectCors>(),
    // Behind a wildcard listener, the host must not name another endpoint.
    Stage::Once(&token::HostMatches),
    // `access.deny_ips`, then `access.allow_ips`.
    per_entry::<ip_lists::IpLists>(),
    // `rate_limit` by address, which shields authentication.
    per_entry::<rate_limit::RateLimit<{ rate_limit::BY_ADDRESS }>>(),
    // The response to a CORS preflight.
    Stage::Once(&cors::Preflight),
    // The path check, and whether a route is public.
    per_entry::<routes::MatchRoutes>(),
    // `access.any_of`.
    per_entry::<any_of::AnyOf>(),
    // `proxy.auth`, unless one of the last two has replaced it.
    Stage::Once(&token::RequireToken),
    // `access.allow_destinations`, which anonymous clients must not be able to probe.
    per_entry::<destinations::AllowDestinations>(),
    // Any other `rate_limit`, which anonymous clients must not use up.
    per_entry::<rate_limit::RateLimit<{ !rate_limit::BY_ADDRESS }>>(),
    // The routes' redirects and fixed responses.
    per_entry::<routes::ApplyRoutes>(),
    // `internal`, last so that the endpoint looks like an unknown one.
    Stage::Once(&internal::Hide),
    // The rest act on bodies and on the heads that are forwarded.
    per_entry::<max_body::MaxBody>(),
    per_entry::<bandwidth::BandwidthLimit>(),
    per_entry::<headers::Headers>(),
    per_entry::<compress::Compress>(),
];

/// The position of [`closed::Closed`] in [`STEPS`].
pub(crate) const CLOSED: usize = 0;

/// Compiles a step from an entry, unless the entry does not have it.
type Compiler = fn(&mut Source<'_>) -> Result<Option<Box<dyn PolicyStep>>, Invalid>;

/// A position in [`STEPS`].
pub(crate) enum Stage {
    /// Runs for each matching entry that configures it.
    PerEntry(Compiler),
    /// Runs once at each endpoint.
    Once(&'static dyn PolicyStep),
}

const fn per_entry<S: Compile>() -> Stage {
    Stage::PerEntry(|source| Ok(S::compile(source)?.map(|step| Box::new(step) as _)))
}
