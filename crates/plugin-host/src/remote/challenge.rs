//! A registry's `WWW-Authenticate` challenges (RFC 9110, section 11.6.1).

use http::HeaderMap;
use http::header::WWW_AUTHENTICATE;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Challenge {
    Basic,
    /// A token is needed from the URL `realm`.
    Bearer {
        realm: String,
        service: Option<String>,
    },
}

impl Challenge {
    /// The supported challenge in a response. Bearer is preferred, since it also allows anonymous access.
    pub(super) fn find(headers: &HeaderMap) -> Option<Challenge> {
        let mut has_basic = false;
        let mut in_bearer = false;
        let mut realm = None;
        let mut service = None;
        let values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        for element in values.flat_map(elements) {
            // An element is `scheme`, `scheme name=value` or `name=value`. A scheme starts the next challenge.
            let (before, value) = element.split_once('=').unwrap_or((element.as_str(), ""));
            let mut words = before.split_whitespace();
            let name = if element.contains('=') { words.next_back() } else { None };
            if let Some(scheme) = words.next() {
                has_basic |= scheme.eq_ignore_ascii_case("basic");
                in_bearer = scheme.eq_ignore_ascii_case("bearer");
            }
            match name.map(str::to_ascii_lowercase).as_deref() {
                Some("realm") if in_bearer => realm = Some(value.trim().to_owned()),
                Some("service") if in_bearer => service = Some(value.trim().to_owned()),
                _ => {}
            }
        }
        match realm {
            Some(realm) => Some(Challenge::Bearer { realm, service }),
            None => has_basic.then_some(Challenge::Basic),
        }
    }
}

/// Splits a header at the commas outside quoted strings, and removes the quoting.
fn elements(header: &str) -> Vec<String> {
    let mut elements = Vec::new();
    let mut current = String::new();
    let mut chars = header.chars();
    let mut is_quoted = false;
    while let Some(c) = chars.next() {
        match c {
            '"' => is_quoted = !is_quoted,
            '\\' if is_quoted => current.extend(chars.next()),
            ',' if !is_quoted => elements.push(std::mem::take(&mut current)),
            _ => current.push(c),
        }
    }
    elements.push(current);
    elements
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn challenges_are_parsed() {
        let bearer = |realm: &str, service: Option<&str>| {
            Some(Challenge::Bearer { realm: realm.to_owned(), service: service.map(str::to_owned) })
        };
        for (header, expected) in [
            (r#"Basic realm="a, Bearer realm=b""#, Some(Challenge::Basic)),
            ("basic", Some(Challenge::Basic)),
            (r#"Bearer realm="https://a/t?x=1",service="b,\"c""#, bearer("https://a/t?x=1", Some("b,\"c"))),
            (r#"bearer scope="pull,push", Realm = a, Basic realm="b""#, bearer("a", None)),
            (r#"Bearer service="a""#, None),
            ("Negotiate", None),
            ("", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(header));
            assert_eq!(Challenge::find(&headers), expected, "{header}");
        }
    }
}
