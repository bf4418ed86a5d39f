//! One compiled route: matching, and the responses that it generates.

use std::borrow::Cow;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, Uri, header};

use super::rule::Rule;
use crate::config::{RespondConfig, RouteConfig};
use piko_wire::path::{self, Matching, Segment};

pub(crate) struct Route {
    pub(crate) rule: Rule,
    pub(crate) public: bool,
    pub(crate) action: Action,
    prefix: Vec<Segment<'static>>,
    methods: Vec<Method>,
    matching: Matching,
}

pub(crate) enum Action {
    /// The endpoint serves the request.
    Serve,
    Forward {
        endpoint: Option<String>,
        strip_prefix: bool,
    },
    Redirect(String),
    Respond(Box<Response<Bytes>>),
}

impl Route {
    /// `config` has been validated.
    pub(crate) fn new(pattern: &str, index: usize, config: &RouteConfig) -> Route {
        let RouteConfig { path, methods, public, endpoint, strip_prefix, redirect, respond } = config;
        let (action, effect) = match (redirect, respond) {
            (Some(target), _) => (Action::Redirect(target.clone()), format!("redirect to {target}")),
            (_, Some(respond)) => {
                (Action::Respond(Box::new(fixed(respond))), format!("respond with {}", respond.status))
            }
            _ if endpoint.is_some() || *strip_prefix => {
                let target = endpoint.as_deref().unwrap_or("the same endpoint");
                let effect =
                    format!("forward to {target}{}", if *strip_prefix { " without the prefix" } else { "" });
                (Action::Forward { endpoint: endpoint.clone(), strip_prefix: *strip_prefix }, effect)
            }
            _ => (Action::Serve, "serve".to_owned()),
        };
        let restricts = !public && matches!(action, Action::Serve | Action::Respond(_));
        let summary =
            format!("{} {path}: {effect}{}", methods.join(","), if *public { ", public" } else { "" });
        let segments = path::segments(path).unwrap_or_default();
        Route {
            rule: Rule::new(pattern, &format!("routes[{index}]"), summary.trim_start().to_owned()),
            public: *public,
            action,
            prefix: segments.into_iter().map(|segment| Cow::Owned(segment.into_owned())).collect(),
            methods: methods.iter().filter_map(|method| method.to_ascii_uppercase().parse().ok()).collect(),
            matching: if restricts { Matching::Loose } else { Matching::Exact },
        }
    }

    pub(crate) fn matches(&self, method: &Method, path: &[Segment<'_>]) -> bool {
        self.matches_as(self.matching, method, path)
    }

    /// Whether this route forwards only authenticated requests, and a lenient server would take this one for such.
    pub(crate) fn may_protect(&self, method: &Method, path: &[Segment<'_>]) -> bool {
        !self.public
            && matches!(self.action, Action::Forward { .. })
            && self.matches_as(Matching::Loose, method, path)
    }

    fn matches_as(&self, matching: Matching, method: &Method, path: &[Segment<'_>]) -> bool {
        let is_listed = |own: &Method| {
            own == method
                || own == Method::GET && method == Method::HEAD
                || matching == Matching::Loose && own.as_str().eq_ignore_ascii_case(method.as_str())
        };
        path::starts_with(path, &self.prefix, matching)
            && (self.methods.is_empty() || self.methods.iter().any(is_listed))
    }

    /// Splits a matching request target into the prefix, and the rest with the query.
    pub(crate) fn strip<'u>(&self, uri: &'u Uri) -> (&'u str, String) {
        let (prefix, rest) = path::strip(uri.path(), self.prefix.len());
        (prefix, uri.query().map_or_else(|| rest.to_owned(), |query| format!("{rest}?{query}")))
    }

    /// The route's response to a matching request, unless it lets the request through.
    pub(crate) fn response(&self, uri: &Uri) -> Option<Response<Bytes>> {
        let target = match &self.action {
            Action::Respond(response) => return Some(Response::clone(response)),
            Action::Redirect(target) => target,
            Action::Serve | Action::Forward { .. } => return None,
        };
        let (prefix, rest) = self.strip(uri);
        // The path has no empty segment or backslash, so the location cannot name another host.
        let location = match prefix == uri.path() {
            true => format!("{target}{}", &rest[1..]),
            false => format!("{}{rest}", target.trim_end_matches('/')),
        };
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
        response.headers_mut().extend(HeaderValue::try_from(location).map(|value| (header::LOCATION, value)));
        Some(response)
    }
}

fn fixed(config: &RespondConfig) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(config.body.clone()));
    *response.status_mut() = StatusCode::from_u16(config.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let parse =
        |(name, value): (&String, &String)| Some((HeaderName::try_from(name).ok()?, value.parse().ok()?));
    *response.headers_mut() = config.headers.iter().filter_map(parse).collect();
    if !config.body.is_empty() {
        response
            .headers_mut()
            .entry(header::CONTENT_TYPE)
            .or_insert(HeaderValue::from_static("text/plain; charset=utf-8"));
    }
    response
}
