//! Responses of the login paths.

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION, REFERRER_POLICY, SET_COOKIE};
use http::{HeaderValue, Response, StatusCode};

use crate::error::LoginError;

/// A 303, which turns any method into GET.
pub(crate) fn redirect(location: &str, cookies: Vec<HeaderValue>) -> Result<Response<Bytes>, LoginError> {
    let location = HeaderValue::from_bytes(location.as_bytes())
        .map_err(|_| LoginError::invalid("the redirect target is not a valid URL"))?;
    let mut response = private(Bytes::new(), cookies);
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

pub(crate) fn text(body: &'static str, cookies: Vec<HeaderValue>) -> Response<Bytes> {
    let mut response = private(Bytes::from_static(body.as_bytes()), cookies);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

pub(super) fn private(body: Bytes, cookies: Vec<HeaderValue>) -> Response<Bytes> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    for cookie in cookies {
        headers.append(SET_COOKIE, cookie);
    }
    response
}
