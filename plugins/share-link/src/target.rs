//! A request target with a link's token in its query.

const PARAMETER: &str = "piko_link=";

pub(crate) struct Target {
    /// The first value of the parameter. A JWT needs no percent-encoding.
    pub(crate) token: String,
    /// The path and the other parameters, byte for byte.
    rest: String,
}

impl Target {
    /// Splits the token from the rest of a target. Returns `None` if the query does not have the parameter.
    pub(crate) fn with_token(target: &str) -> Option<Target> {
        let (path, query) = target.split_once('?')?;
        let (_, token) = query.split('&').find_map(split_at_token)?;
        let others: Vec<&str> = query.split('&').filter_map(without_token).collect();
        let rest = if others.is_empty() { path.to_owned() } else { format!("{path}?{}", others.join("&")) };
        Some(Target { token: token.to_owned(), rest })
    }

    /// Returns the target without the token, as a reference that stays on this host. `prefix` is what a route has
    /// stripped from the path. A client may have chosen it.
    pub(crate) fn location(&self, prefix: &str) -> String {
        let is_path = prefix.starts_with('/') && prefix.bytes().all(|byte| byte.is_ascii_graphic());
        let prefix = if is_path { prefix.trim_end_matches('/') } else { "" };
        let location = format!("{prefix}{}", self.rest);
        match location.as_bytes() {
            // A browser would read a host after `//` or `/\`. It drops the dot segment, so the path stays the same.
            [b'/', b'/' | b'\\', ..] => format!("/.{location}"),
            [b'/', ..] => location,
            _ => format!("/{}", location.trim_start_matches(['/', '\\'])),
        }
    }
}

/// Splits one pair of a query into the text before the parameter and the token. A link may have been escaped for HTML
/// once too often, or appended to a URL that already had a query.
fn split_at_token(pair: &str) -> Option<(&str, &str)> {
    let (before, token) = pair.split_once(PARAMETER)?;
    match before {
        "" | "amp;" => Some(("", token)),
        _ => Some((before.strip_suffix(['?', ';'])?, token)),
    }
}

/// Returns what remains of a query's pair without the token, if anything does.
fn without_token(pair: &str) -> Option<&str> {
    match split_at_token(pair) {
        None => Some(pair),
        Some(("", _)) => None,
        Some((before, _)) => Some(before),
    }
}
