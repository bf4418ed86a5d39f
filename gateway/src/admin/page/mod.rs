//! The cluster page, `/ui`. Its files are static and need no token. The script fetches data with the token that the
//! user enters.

use http::{HeaderValue, Method, StatusCode, header};
use piko_telemetry::page;

use crate::admin::message::response::{AdminResponse, status, with_type};

const PAGE: &str = include_str!("index.html");
const SCRIPT: &str = include_str!("ui.js");
const ENDPOINT_SCRIPT: &str = include_str!("endpoint.js");
const CHART_SCRIPT: &str = include_str!("chart.js");
const SUMMARY_SCRIPT: &str = include_str!("summary.js");
const STYLE: &str = include_str!("ui.css");

/// Serves a file of the page, or returns `None` for any other path. `needs_token` is whether the API requires a token.
pub(super) fn handle(method: &Method, path: &str, needs_token: bool) -> Option<AdminResponse> {
    if *method != Method::GET && *method != Method::HEAD {
        return None;
    }
    let (text, kind) = match path {
        // All URLs are relative, because a load balancer may mount the port under a path prefix.
        "/" => return Some(redirect("ui")),
        "/ui/" => return Some(redirect("../ui")),
        "/ui" => (PAGE, "text/html; charset=utf-8"),
        "/ui/ui.js" => (SCRIPT, "text/javascript; charset=utf-8"),
        "/ui/endpoint.js" => (ENDPOINT_SCRIPT, "text/javascript; charset=utf-8"),
        "/ui/chart.js" => (CHART_SCRIPT, "text/javascript; charset=utf-8"),
        "/ui/summary.js" => (SUMMARY_SCRIPT, "text/javascript; charset=utf-8"),
        "/ui/ui.css" => (STYLE, "text/css; charset=utf-8"),
        "/ui/base.js" => (page::SCRIPT, "text/javascript; charset=utf-8"),
        // Saves the page from probing with a request whose 401 would show up as a console error.
        "/ui/token" if needs_token => ("{\"needed\":true}", "application/json"),
        "/ui/token" => ("{\"needed\":false}", "application/json"),
        "/ui/base.css" => (page::STYLE, "text/css; charset=utf-8"),
        _ => return None,
    };
    let mut response = with_type(StatusCode::OK, kind, text.into());
    page::harden(response.headers_mut());
    Some(response)
}

fn redirect(to: &'static str) -> AdminResponse {
    let mut response = status(StatusCode::FOUND);
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
    response
}
