//! The policy steps, in the order in which a request passes them.
//!
//! Start with [`STEPS`]. Each file here implements [`PolicyStep`] for one configuration key, and
//! docs/contributing/add-a-policy.md shows how to add one.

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

/// The order of evaluation.
///
/// A step runs for all entries that match the endpoint, from least to most specific, before the next one starts. The
/// first denial ends the request. After a route has forwarded the request, it starts over at the top.
pub(crate) const STEPS: &[Stage] = &[
    // This is the position `CLOSED`. No key configures that step, so only `Entry::closed` fills it.
    Stage::PerEntry(|_| Ok(None)),
    // The CORS policy is selected before any rule, since a browser can read a denial only if it has CORS headers.
    per_entry::<cors::SelectCors>(),
    // Behind a wildcard listener, the host must not name another endpoint.
    Stage::Once(&token::HostMatches),
    // `access.deny_ips` is checked before `access.allow_ips`.
    per_entry::<ip_lists::IpLists>(),
    // A `rate_limit` by address comes before authentication, which it shields.
    per_entry::<rate_limit::RateLimit<{ rate_limit::BY_ADDRESS }>>(),
    // A CORS preflight has no credentials, so it gets its response before authentication.
    Stage::Once(&cors::Preflight),
    // Matching the routes rejects an ambiguous path, and decides whether the request is public.
    per_entry::<routes::MatchRoutes>(),
    // `access.any_of` authenticates the client, unless its route is public.
    per_entry::<any_of::AnyOf>(),
    // `proxy.auth` applies unless a public route or `access.any_of` has replaced it.
    Stage::Once(&token::RequireToken),
    // `access.allow_destinations` follows authentication, so that anonymous clients cannot probe it.
    per_entry::<destinations::AllowDestinations>(),
    // Any other `rate_limit` follows authentication too, so that anonymous clients cannot use it up.
    per_entry::<rate_limit::RateLimit<{ !rate_limit::BY_ADDRESS }>>(),
    // The routes send their redirects and fixed responses.
    per_entry::<routes::ApplyRoutes>(),
    // `internal` is the last check, so that the endpoint looks like an unknown one.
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
    /// The step runs for each matching entry that configures it.
    PerEntry(Compiler),
    /// The step runs once at each endpoint, whatever the entries.
    Once(&'static dyn PolicyStep),
}

const fn per_entry<S: Compile>() -> Stage {
    Stage::PerEntry(|source| Ok(S::compile(source)?.map(|step| Box::new(step) as _)))
}
