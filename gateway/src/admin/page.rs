//! `/ui`, the cluster's page. It is the same for everybody, so nobody needs a token for it: what it shows, its script asks for
//! with the token that a person types in.

use http::{HeaderValue, Method, StatusCode, header};
use piko_telemetry::page;

use super::response::{Answer, status, with_type};

const PAGE: &str = include_str!("page/index.html");
const SCRIPT: &str = include_str!("page/ui.js");
const STYLE: &str = include_str!("page/ui.css");

/// A file of the page. `asks`: what it shows needs a token. Returns `None` for another path.
pub(super) fn answer(method: &Method, path: &str, asks: bool) -> Option<Answer> {
    if *method != Method::GET && *method != Method::HEAD {
        return None;
    }
    let (text, kind) = match path {
        // Relative, as all its addresses: a balancer may have the port below a path.
        "/" => return Some(moved("ui")),
        "/ui/" => return Some(moved("../ui")),
        "/ui" => (PAGE, "text/html; charset=utf-8"),
        "/ui/ui.js" => (SCRIPT, "text/javascript; charset=utf-8"),
        "/ui/ui.css" => (STYLE, "text/css; charset=utf-8"),
        "/ui/base.js" => (page::SCRIPT, "text/javascript; charset=utf-8"),
        // Else it would find out by a 401, which is an error in a browser's console.
        "/ui/token" if asks => ("{\"needed\":true}", "application/json"),
        "/ui/token" => ("{\"needed\":false}", "application/json"),
        "/ui/base.css" => (page::STYLE, "text/css; charset=utf-8"),
        _ => return None,
    };
    let mut answer = with_type(StatusCode::OK, kind, text.into());
    page::harden(answer.headers_mut());
    Some(answer)
}

fn moved(to: &'static str) -> Answer {
    let mut answer = status(StatusCode::FOUND);
    answer.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
    answer
}
