//! Fields that a service could mistake for a header that this node or a guard sets: other spellings of its name (see
//! [`piko_wire::header_alias`]), and trailers, which some servers merge into the headers.

use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use piko_body::metadata::DIGESTS;
use piko_plugin_host::Edit;
use piko_policy::head::remove_if;
use piko_wire::header_alias::{has_prefix, is_same_header};
use piko_wire::headers::{is_forwarding_header, is_not_forwarded, remove_values};
use tracing::warn;

use super::context::RequestContext;
use crate::config::UnderscoreHeaders;

/// Object metadata of S3, Cloud Storage and Azure, whose names are the user's.
const METADATA: [&str; 3] = ["x-amz-meta-", "x-goog-meta-", "x-ms-meta-"];
/// Clients choose the names, so only this many are logged per [`LOG_INTERVAL`], each once.
const MAX_LOGGED: usize = 10;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

static LOGGED: Mutex<Vec<(HeaderName, Instant)>> = Mutex::new(Vec::new());

pub(super) fn is_refused_underscore(name: &HeaderName, policy: UnderscoreHeaders) -> bool {
    let name = name.as_str();
    policy != UnderscoreHeaders::Pass
        && name.contains('_')
        && (policy == UnderscoreHeaders::Reject || !METADATA.iter().any(|prefix| name.starts_with(prefix)))
}

/// Whether this is a spelling such as `x.real.ip`, which even a trusted proxy passes on from its client. Underscores
/// have their own policy.
pub(super) fn imitates_node(name: &HeaderName) -> bool {
    is_set_by_node(name)
        && name.as_str().contains(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_')
}

fn is_set_by_node(name: &HeaderName) -> bool {
    is_forwarding_header(name) || has_prefix(name, "x-piko-") || is_same_header(name, "x-request-id")
}

/// Whether `name` is another spelling of `guarded`, and not one that only the node sets.
fn is_alias(name: &HeaderName, guarded: &HeaderName) -> bool {
    is_same_header(name, guarded)
        && name != guarded
        && !(is_set_by_node(name) && !name.as_str().contains('_') || is_not_forwarded(name))
}

/// Removes the client's other spellings of the `guarded` headers.
pub(super) fn remove<'a>(
    ctx: &RequestContext,
    headers: &mut HeaderMap,
    guarded: impl IntoIterator<Item = &'a HeaderName>,
) {
    for guarded in guarded {
        remove_except(headers, guarded, |field| added(ctx).any(|added| added == field));
    }
}

/// Does that between the request hooks of one pass, which borrows `ctx`. The closure takes a header that a hook has
/// replaced, and the pass's edits before that hook.
pub(super) fn between_hooks(ctx: &RequestContext) -> impl Fn(&mut HeaderMap, &HeaderName, &[Edit]) + use<> {
    let before = Vec::from_iter(added(ctx).map(|(name, value)| Edit::Append(name.clone(), value.clone())));
    move |headers, replaced, earlier| {
        remove_except(headers, replaced, |field| {
            before.iter().chain(earlier).any(|edit| edit.added() == Some(field))
        });
    }
}

/// What plugins and auth services have added in the present attempt.
fn added(ctx: &RequestContext) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
    let copied = ctx.policy.iter().flat_map(|state| state.copied_headers());
    ctx.plugin_edits.iter().filter_map(Edit::added).chain(copied)
}

fn remove_except(
    headers: &mut HeaderMap,
    guarded: &HeaderName,
    is_kept: impl Fn((&HeaderName, &HeaderValue)) -> bool,
) {
    for name in Vec::from_iter(headers.keys().filter(|name| is_alias(name, guarded)).cloned()) {
        if !headers.get_all(&name).iter().all(|value| is_kept((&name, value))) {
            log_alias(&name);
            remove_values(headers, &name, |value| !is_kept((&name, value)));
        }
    }
}

/// Removes every spelling of the `guarded` headers, except for digests, which a transform may have recomputed.
pub(super) fn remove_trailers(trailers: &mut HeaderMap, guarded: &[HeaderName]) {
    let is_guarded = |name: &HeaderName| {
        guarded.iter().any(|guarded| is_same_header(name, guarded)) && !DIGESTS.contains(name)
    };
    trailers.keys().filter(|name| is_guarded(name)).for_each(log_alias);
    remove_if(trailers, is_guarded);
}

pub(super) fn log_underscore(name: &HeaderName) {
    log_drop(name, "with an underscore; to allow it, set proxy.http.underscore_headers: pass");
}

pub(super) fn log_alias(name: &HeaderName) {
    log_drop(name, "or trailer that a service could mistake for a guarded header");
}

fn log_drop(name: &HeaderName, reason: &str) {
    let (mut logged, now) = (LOGGED.lock(), Instant::now());
    logged.retain(|(_, at)| now - *at < LOG_INTERVAL);
    if logged.len() < MAX_LOGGED && logged.iter().all(|(other, _)| other != name) {
        logged.push((name.clone(), now));
        warn!(header = format!("{:.100}", name.as_str()), "dropped a request header {reason}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_appended_value_does_not_keep_the_clients() {
        let alias = HeaderName::from_static("x.tenant");
        let mut headers = HeaderMap::from_iter([(alias.clone(), HeaderValue::from_static("forged"))]);
        let append = Edit::Append(alias.clone(), HeaderValue::from_static("acme"));
        append.clone().apply(&mut headers);
        between_hooks(&RequestContext::new(0))(&mut headers, &HeaderName::from_static("x-tenant"), &[append]);
        assert_eq!(Vec::from_iter(headers.get_all(alias)), ["acme"]);
    }
}
