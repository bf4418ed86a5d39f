//! The request target of a URL, as written.

/// The path and query of a URL, if it has a path. A URL parser would resolve the dot segments that policies must see.
pub(crate) fn raw_path(url: &str) -> Option<String> {
    let (_, rest) = url.split('#').next()?.split_once("://")?;
    Some(rest[rest.find('/')?..].to_owned())
}
