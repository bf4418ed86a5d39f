//! The signals between nodes about a password that is only for listeners that check one.
//!
//! A response reports that its listener checks a password, and a request encloses one. Both signals are further values
//! of [`FORWARD`], which no release passes on to a client or a service.

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use crate::headers::FORWARD;

const CHECKED: &str = "password=checked";
const ENCLOSED: &[u8] = b"password=";

/// Marks a response as that of a listener that checks a password.
pub fn report_check(response: &mut HeaderMap) {
    response.append(FORWARD, HeaderValue::from_static(CHECKED));
}

/// Whether [`report_check`] has marked the response.
pub fn was_checked(response: &HeaderMap) -> bool {
    response.get_all(FORWARD).iter().any(|value| value == CHECKED)
}

/// Adds the value of `Authorization` for the last node to [`restore`], if its listener checks a password.
pub fn enclose(password: &HeaderValue, request: &mut HeaderMap) {
    if let Ok(mut value) = HeaderValue::try_from([ENCLOSED, password.as_bytes()].concat()) {
        value.set_sensitive(true);
        request.append(FORWARD, value);
    }
}

/// Turns an enclosed password into `Authorization`, unless the request has another.
pub fn restore(request: &mut HeaderMap) {
    let enclosed = request.get_all(FORWARD).iter().find_map(|value| value.as_bytes().strip_prefix(ENCLOSED));
    if let Some(password) = enclosed.and_then(|password| HeaderValue::from_bytes(password).ok()) {
        request.entry(AUTHORIZATION).or_insert(password);
    }
}
