//! `oci://` references, with the grammar of the OCI distribution specification.

use std::fmt;

use url::Url;

use super::digest::Digest;
use super::error::RemoteError;

/// Clients and registries commonly limit names to this length.
const MAX_NAME: usize = 255;
const MAX_TAG: usize = 128;

/// The host that serves Docker Hub's API.
const DOCKER_HUB: &str = "registry-1.docker.io";

/// A manifest in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reference {
    /// `HOST[:PORT]`, in lowercase.
    pub(super) registry: String,
    /// The repository.
    pub(super) name: String,
    pub(super) version: Version,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Version {
    Tag(String),
    /// The digest of the manifest, not of the component.
    Digest(Digest),
}

impl Reference {
    /// Parses what follows `oci://`.
    pub(super) fn parse(text: &str) -> Result<Reference, RemoteError> {
        let invalid = RemoteError::Reference;
        let (registry, rest) = text.split_once('/').ok_or(invalid("the name is missing"))?;
        if registry.contains('@') {
            return Err(invalid("credentials belong in PIKO_REGISTRY_USERNAME and PIKO_REGISTRY_PASSWORD"));
        }
        let is_authority = registry.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_:[]".contains(&b));
        if !is_authority || Url::parse(&format!("https://{registry}/")).is_err() {
            return Err(invalid("the host or port is invalid"));
        }

        let (rest, digest) = match rest.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest)),
            None => (rest, None),
        };
        let (name, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        if name.len() > MAX_NAME || !name.split('/').all(is_name_segment) {
            return Err(invalid(
                "a name has lowercase letters and digits, separated by `.`, `_`, `-` or `/`",
            ));
        }
        if !is_tag(tag) {
            return Err(invalid(
                "a tag has up to 128 letters, digits, `_`, `.` or `-`, and starts with no `.` or `-`",
            ));
        }

        // As in Docker, a digest overrides a tag.
        let version = match digest {
            Some(text) => {
                let digest = Digest::parse_prefixed(text);
                Version::Digest(digest.ok_or(invalid("a digest is `sha256:` and 64 hexadecimal digits"))?)
            }
            None => Version::Tag(tag.to_owned()),
        };
        Ok(Reference { registry: registry.to_ascii_lowercase(), name: name.to_owned(), version })
    }
}

/// The `HOST[:PORT]` that serves a registry's API. It differs from the registry's name only for Docker Hub.
pub(super) fn api_host(registry: &str) -> &str {
    if matches!(registry, "docker.io" | "index.docker.io") { DOCKER_HUB } else { registry }
}

fn is_name_segment(segment: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|b| b == b'-');
    segment.starts_with(is_alphanumeric)
        && segment.ends_with(is_alphanumeric)
        && segment.split(is_alphanumeric).all(is_separator)
}

fn is_tag(tag: &str) -> bool {
    (1..=MAX_TAG).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "oci://{}/{}", self.registry, self.name)?;
        match &self.version {
            Version::Tag(tag) => write!(f, ":{tag}"),
            Version::Digest(digest) => write!(f, "@{digest}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_references_round_trip() {
        let pinned = format!("example.com/a@{}", Digest::of(b""));
        for text in ["example.com/a:1", "[::1]:5000/a/b--c/d__e.f:V1.0_rc-1", pinned.as_str()] {
            assert_eq!(Reference::parse(text).expect(text).to_string(), format!("oci://{text}"));
        }
    }

    #[test]
    fn malformed_references_name_the_faulty_part() {
        for (text, part) in [
            ("example.com", "name is missing"),
            ("/a", "host or port"),
            ("example.com:99999/a", "host or port"),
            ("example.com?/a", "host or port"),
            ("user:secret@example.com/a", "credentials"),
            ("example.com/", "a name has"),
            ("example.com/Auth", "a name has"),
            ("example.com/a/../b", "a name has"),
            ("example.com/a..b", "a name has"),
            ("example.com/a:", "a tag has"),
            ("example.com/a:1/../2", "a tag has"),
            ("example.com/a@sha256:12", "a digest is"),
        ] {
            let message = Reference::parse(text).expect_err(text).to_string();
            assert!(message.contains(part) && !message.contains("secret"), "{text}: {message}");
        }
    }
}
