//! Cross-origin resource sharing (Fetch Standard, "CORS protocol").

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Response, StatusCode};
use pingora_http::ResponseHeader;

use crate::config::CorsConfig;
use crate::head::add_vary;
use crate::rule::Rule;

const PREFLIGHT_VARY: &str = "origin, access-control-request-method, access-control-request-headers";

/// An endpoint's compiled CORS policy.
pub(crate) struct Cors {
    pub(crate) rule: Rule,
    /// The allowed origins, or `None` if any origin is allowed.
    origins: Option<Vec<OriginPattern>>,
    methods: AllowList,
    headers: AllowList,
    expose: Option<HeaderValue>,
    credentials: Option<HeaderValue>,
    max_age: HeaderValue,
}

enum OriginPattern {
    Exact(String),
    /// A pattern with a `*`, as the text before it and the text after it.
    Subdomains(String, String),
}

enum AllowList {
    /// Anything is allowed, so the response echoes the request. A literal `*` would not apply with credentials, and
    /// never covers `Authorization`.
    Any,
    /// The configured list as a header value, or `None` if the list is empty.
    Only(Option<HeaderValue>),
}

impl Cors {
    /// Compiles a validated configuration.
    pub(crate) fn new(rule: Rule, config: &CorsConfig) -> Cors {
        let patterns = config.origins.iter().map(|origin| OriginPattern::new(origin));
        Cors {
            rule,
            origins: (!has_wildcard(&config.origins)).then(|| patterns.collect()),
            methods: AllowList::new(&config.methods),
            headers: AllowList::new(&config.headers),
            expose: join(&config.expose),
            credentials: config.credentials.then_some(HeaderValue::from_static("true")),
            max_age: config.max_age.get().as_secs().into(),
        }
    }

    /// Returns the response if the request is a preflight. The browser compares its request with the allowed lists.
    pub(crate) fn preflight(&self, method: &Method, request: &HeaderMap) -> Option<Response<Bytes>> {
        if !is_preflight(method, request) {
            return None;
        }
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::NO_CONTENT;
        let headers = response.headers_mut();
        headers.insert(header::VARY, HeaderValue::from_static(PREFLIGHT_VARY));
        if let Some(origin) = self.allowed_origin(request) {
            let methods = self.methods.value(request.get(header::ACCESS_CONTROL_REQUEST_METHOD));
            let names = self.headers.value(request.get(header::ACCESS_CONTROL_REQUEST_HEADERS));
            headers.extend(present([
                (header::ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin)),
                (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, self.credentials.clone()),
                (header::ACCESS_CONTROL_ALLOW_METHODS, methods),
                (header::ACCESS_CONTROL_ALLOW_HEADERS, names),
                (header::ACCESS_CONTROL_MAX_AGE, Some(self.max_age.clone())),
            ]));
        }
        Some(response)
    }

    /// Replaces the CORS headers of a response. A response from [`Self::preflight`] is left as it is.
    pub(crate) fn apply(&self, request: &HeaderMap, response: &mut ResponseHeader) {
        if is_preflight_response(request, response) {
            return;
        }
        let names = response.headers.keys().filter(|name| name.as_str().starts_with("access-control-"));
        let from_service: Vec<HeaderName> = names.cloned().collect();
        for name in &from_service {
            response.remove_header(name);
        }
        let Some(origin) = self.allowed_origin(request) else { return };
        for (name, value) in present([
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin)),
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, self.credentials.clone()),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, self.expose.clone()),
        ]) {
            // The insertion fails only on conversion, and both arguments are already parsed.
            let _ = response.insert_header(name, value);
        }
    }

    /// Adds the request headers that the response depends on to `Vary`. A response to an origin that is not allowed
    /// needs them too, or a cache would serve it to an allowed one.
    pub(crate) fn vary(&self, request: &HeaderMap, response: &mut ResponseHeader) {
        let names = match self.origins {
            _ if is_preflight_response(request, response) => PREFLIGHT_VARY,
            Some(_) => "origin",
            None => return,
        };
        for name in names.split(", ") {
            add_vary(response, name);
        }
    }

    /// Whether a pattern other than a lone `*` matches the origin.
    pub(crate) fn lists(&self, origin: &str) -> bool {
        self.origins.iter().flatten().any(|pattern| pattern.matches(origin))
    }

    /// The value of `Access-Control-Allow-Origin`, if the request's origin is allowed.
    fn allowed_origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        if self.origins.is_none() {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = request.get(header::ORIGIN)?;
        self.lists(origin.to_str().ok()?).then(|| origin.clone())
    }
}

impl OriginPattern {
    fn new(origin: &str) -> OriginPattern {
        let origin = origin.to_ascii_lowercase();
        match origin.split_once('*') {
            Some((scheme, parent)) => OriginPattern::Subdomains(scheme.to_owned(), parent.to_owned()),
            None => OriginPattern::Exact(origin),
        }
    }

    fn matches(&self, origin: &str) -> bool {
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
        };
        match self {
            OriginPattern::Exact(exact) => origin == exact.as_str(),
            OriginPattern::Subdomains(scheme, parent) => origin
                .strip_prefix(scheme.as_str())
                .and_then(|host| host.strip_suffix(parent.as_str()))
                .is_some_and(|labels| labels.split('.').all(is_label)),
        }
    }
}

impl AllowList {
    fn new(items: &[String]) -> AllowList {
        if has_wildcard(items) { AllowList::Any } else { AllowList::Only(join(items)) }
    }

    fn value(&self, requested: Option<&HeaderValue>) -> Option<HeaderValue> {
        match self {
            AllowList::Any => requested.cloned(),
            AllowList::Only(listed) => listed.clone(),
        }
    }
}

pub(crate) fn is_preflight(method: &Method, request: &HeaderMap) -> bool {
    *method == Method::OPTIONS && has_preflight_headers(request)
}

fn is_preflight_response(request: &HeaderMap, response: &ResponseHeader) -> bool {
    response.status == StatusCode::NO_CONTENT && has_preflight_headers(request)
}

fn has_preflight_headers(request: &HeaderMap) -> bool {
    request.contains_key(header::ORIGIN) && request.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

fn has_wildcard(items: &[String]) -> bool {
    items.iter().any(|item| item == "*")
}

fn join(items: &[String]) -> Option<HeaderValue> {
    HeaderValue::from_str(&items.join(", ")).ok().filter(|value| !value.is_empty())
}

/// Returns those of the headers that have a value.
fn present<const N: usize>(
    headers: [(HeaderName, Option<HeaderValue>); N],
) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    headers.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn cors(text: &str) -> Cors {
        Cors::new(Rule::new("a", "cors", String::new()), &serde_yaml::from_str(text).unwrap())
    }

    fn from_origin(origin: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::ORIGIN, HeaderValue::from_str(origin).unwrap())])
    }

    #[test]
    fn wildcard_matches_only_subdomains() {
        let cors = cors("{origins: ['https://*.a.example', 'http://B.example:81']}");
        for origin in ["https://x.a.example", "https://x.y.a.example", "http://b.example:81"] {
            assert_eq!(cors.allowed_origin(&from_origin(origin)).unwrap(), origin);
        }
        for origin in [
            "null",
            "https://a.example",
            "https://.a.example",
            "https://xa.example",
            "http://x.a.example",
            "https://x.a.example:81",
            "https://x.a.example.org",
            "https://other.example/.a.example",
            "http://b.example",
        ] {
            assert_eq!(cors.allowed_origin(&from_origin(origin)), None, "{origin}");
        }
    }

    #[test]
    fn preflight_needs_options_and_a_requested_method() {
        let cors = cors("{origins: ['https://a'], methods: [PUT], credentials: true}");
        let mut request = from_origin("https://a");
        assert!(cors.preflight(&Method::OPTIONS, &request).is_none());
        request.insert("access-control-request-method", HeaderValue::from_static("DELETE"));
        request.insert("access-control-request-headers", HeaderValue::from_static("authorization"));
        assert!(cors.preflight(&Method::GET, &request).is_none());
        let response = cors.preflight(&Method::OPTIONS, &request).unwrap();
        assert_eq!(response.headers()["access-control-allow-methods"], "PUT");
        assert_eq!(response.headers()["access-control-allow-headers"], "authorization");
        assert_eq!(response.headers()["access-control-allow-credentials"], "true");
        request.insert("origin", HeaderValue::from_static("https://b"));
        assert_eq!(cors.preflight(&Method::OPTIONS, &request).unwrap().headers().len(), 1, "only Vary");
    }

    #[test]
    fn headers_of_the_service_are_replaced() {
        let mut response = ResponseHeader::build(200, None).unwrap();
        response.insert_header("access-control-allow-origin", "*").unwrap();
        response.insert_header("vary", "accept").unwrap();
        let listed = cors("{origins: ['https://a']}");
        listed.apply(&from_origin("https://b"), &mut response);
        assert!(!response.headers.contains_key("access-control-allow-origin"));
        listed.apply(&from_origin("https://a"), &mut response);
        assert_eq!(response.headers["access-control-allow-origin"], "https://a");
        listed.vary(&from_origin("https://a"), &mut response);
        assert_eq!(response.headers.get_all("vary").iter().collect::<Vec<_>>(), ["accept", "origin"]);
        cors("{origins: ['*']}").apply(&HeaderMap::new(), &mut response);
        assert_eq!(response.headers["access-control-allow-origin"], "*");
    }
}
