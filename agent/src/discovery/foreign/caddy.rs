//! The labels of caddy-docker-proxy, whose names are paths of Caddyfile directives.

use std::collections::BTreeMap;

use super::{Scope, is_guard, items};

/// Whether a label may restrict access. `path` is the label's name after its prefix, in lowercase. `labels` are all of
/// the container's.
pub(super) fn restricts(path: &[&str], value: &str, labels: &BTreeMap<String, String>) -> bool {
    if path.is_empty() {
        let hosts = items(value).into_iter().map(|site| site.rsplit("://").next().unwrap_or(site));
        return hosts.filter_map(|site| site.get(site.find('/')?..)).any(is_path_matcher);
    }
    // Numbers only order directives and keep them apart, as in `1_import_2`.
    let path = path.iter().map(|part| part.trim_matches(|c: char| c.is_ascii_digit() || c == '_'));
    let path: Vec<_> = path.skip_while(|part| matches!(*part, "route" | "handle" | "handle_path")).collect();
    // A directive is in effect whatever its arguments are, and also without any.
    let is_guard_directive = |name: &str| is_guard(Scope::Route, name, "on");
    let is_removal = |argument: &str| argument.starts_with('-');
    match path[..] {
        [] | ["reverse_proxy"] => is_path_matcher(value) || is_foreign_matcher(value, labels),
        // The service may trust a header because the proxy removes it.
        ["request_header"] | ["reverse_proxy", "header_up"] if value.split(' ').any(is_removal) => true,
        // These are the long form of `forward_auth`.
        ["reverse_proxy", option, ..] => matches!(option, "method" | "rewrite" | "handle_response"),
        ["encode" | "header" | "request_header" | "request_body" | "log" | "handle_errors" | "email", ..] => {
            false
        }
        ["rewrite"] => is_guard(Scope::Route, "rewrite", value),
        ["tls", option, ..] => is_guard_directive(&format!("tls.{option}")),
        [matcher] if matcher.starts_with('@') => !value.is_empty() && !value.starts_with("host "),
        [matcher, kind, ..] if matcher.starts_with('@') => kind != "host",
        [directive, ..] => is_guard_directive(directive),
    }
}

/// Whether the first argument confines a directive to some paths.
fn is_path_matcher(arguments: &str) -> bool {
    arguments.split(' ').next().is_some_and(|first| first.starts_with('/') && first != "/*")
}

/// Whether the first argument names a matcher that these labels do not define.
fn is_foreign_matcher(arguments: &str, labels: &BTreeMap<String, String>) -> bool {
    let matcher = arguments.split(' ').next().filter(|first| first.starts_with('@'));
    matcher.is_some_and(|matcher| {
        !labels.keys().flat_map(|name| name.split('.')).any(|part| part.ends_with(matcher))
    })
}
