//! The page on which a user chooses among several logins.

use bytes::Bytes;
use http::header::{LOCATION, SET_COOKIE};
use http::{Response, StatusCode};

use super::page::page;

/// Combines the [redirects](crate::Authentication::Redirect) of several logins, by name, into a 401 that links to each.
pub fn chooser(redirects: &[(String, Response<Bytes>)]) -> Response<Bytes> {
    let mut links = Vec::new();
    let mut cookies = Vec::new();
    for (name, redirect) in redirects {
        let url = redirect.headers().get(LOCATION).and_then(|url| url.to_str().ok()).unwrap_or_default();
        links.push((format!("Continue with {name}"), url));
        for cookie in redirect.headers().get_all(SET_COOKIE) {
            if !cookies.contains(cookie) {
                cookies.push(cookie.clone());
            }
        }
    }
    let mut response = page("Log in", links, cookies);
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    response
}
