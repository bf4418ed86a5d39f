//! One compiled route: matching, and the responses that it generates.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode, Uri, header};

use crate::config::{RequestPattern, RespondConfig, RouteConfig};
use crate::rule::Rule;
use piko_wire::path::{self, Matching};

pub(crate) struct Route {
    pub(crate) rule: Rule,
    /// Whether a matching request skips authentication.
    pub(crate) public: bool,
    pub(crate) action: Action,
    pub(crate) pattern: RequestPattern,
    /// Whether the route grants something, in which case only the exact spelling of its path matches.
    pub(crate) opens: bool,
}

/// What a route does with a request that matches it.
pub(crate) enum Action {
    /// The endpoint serves the request.
    Serve,
    /// The request is evaluated again, at `endpoint` or else at the same one.
    Forward { endpoint: Option<String>, strip_prefix: bool },
    /// The client is redirected to this path or URL.
    Redirect(String),
    /// The client gets this fixed response.
    Respond(Box<Response<Bytes>>),
}

impl Route {
    /// Compiles the validated route at `index` in the entry for `pattern`.
    pub(crate) fn new(pattern: &str, index: usize, config: &RouteConfig) -> Route {
        let RouteConfig { path, methods, public, endpoint, strip_prefix, redirect, respond } = config;
        let (action, effect) = match (redirect, respond) {
            (Some(target), _) => (Action::Redirect(target.clone()), format!("redirect to {target}")),
            (_, Some(respond)) => (
                Action::Respond(Box::new(fixed_response(respond))),
                format!("respond with {}", respond.status),
            ),
            _ if endpoint.is_some() || *strip_prefix => {
                let target = endpoint.as_deref().unwrap_or("the same endpoint");
                let effect =
                    format!("forward to {target}{}", if *strip_prefix { " without the prefix" } else { "" });
                (Action::Forward { endpoint: endpoint.clone(), strip_prefix: *strip_prefix }, effect)
            }
            _ => (Action::Serve, "serve".to_owned()),
        };
        let summary =
            format!("{} {path}: {effect}{}", methods.join(","), if *public { ", public" } else { "" });
        Route {
            rule: Rule::new(pattern, &format!("routes[{index}]"), summary.trim_start().to_owned()),
            public: *public,
            action,
            pattern: config.pattern(),
            opens: config.opens(),
        }
    }

    /// Whether a request escapes a restriction if it misses this route only by its spelling, and gets `next` instead.
    pub(crate) fn is_bypassed_by(&self, next: Option<&Route>) -> bool {
        let own = &self.pattern.segments;
        // The other spelling is intended if the operator has given it a route of its own.
        let is_intended = |next: &Route| {
            let spelled = &next.pattern.segments;
            spelled.len() >= own.len() && !path::starts_with(spelled, own, Matching::Exact)
        };
        let restricts = match &self.action {
            // The target's guards include those of its listener, which only its own node knows.
            Action::Forward { endpoint: Some(_), .. } => true,
            Action::Forward { .. } => !self.public && next.is_some_and(|next| next.public),
            Action::Respond(response) => response.status().as_u16() >= 400,
            Action::Serve | Action::Redirect(_) => false,
        };
        restricts && !next.is_some_and(is_intended)
    }

    /// Splits a matching request target into the prefix, and the rest with the query.
    pub(crate) fn strip<'u>(&self, uri: &'u Uri) -> (&'u str, String) {
        let (prefix, rest) = path::strip(uri.path(), self.pattern.segments.len());
        (prefix, uri.query().map_or_else(|| rest.to_owned(), |query| format!("{rest}?{query}")))
    }

    /// Returns the route's response to a matching request, or `None` if the route lets the request through.
    pub(crate) fn response(&self, uri: &Uri) -> Option<Response<Bytes>> {
        let target = match &self.action {
            Action::Respond(response) => return Some(Response::clone(response)),
            Action::Redirect(target) => target,
            Action::Serve | Action::Forward { .. } => return None,
        };
        let (prefix, rest) = self.strip(uri);
        // The rest starts with a single slash, so the location cannot name another host.
        let location = if prefix == uri.path() || self.pattern.is_whole_path() {
            format!("{target}{}", &rest[1..])
        } else {
            format!("{}{rest}", target.trim_end_matches('/'))
        };
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
        if let Ok(location) = HeaderValue::try_from(location.into_bytes()) {
            response.headers_mut().insert(header::LOCATION, location);
        }
        Some(response)
    }
}

fn fixed_response(config: &RespondConfig) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(config.body.clone()));
    *response.status_mut() = StatusCode::from_u16(config.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let parse = |(name, value): (&String, &String)| {
        Some((HeaderName::try_from(name).ok()?, value.as_bytes().try_into().ok()?))
    };
    *response.headers_mut() = config.headers.iter().filter_map(parse).collect();
    if !config.body.is_empty() {
        response
            .headers_mut()
            .entry(header::CONTENT_TYPE)
            .or_insert(HeaderValue::from_static("text/plain; charset=utf-8"));
    }
    response
}
