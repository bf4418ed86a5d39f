//! Registry credentials, from the environment or Docker's `config.json`.

use std::path::PathBuf;
use std::{env, fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use serde_json::Value;

use super::error::RemoteError;
use super::reference::api_host;

pub(super) const USERNAME: &str = "PIKO_REGISTRY_USERNAME";
pub(super) const PASSWORD: &str = "PIKO_REGISTRY_PASSWORD";

/// A user name and password.
pub(super) struct Credentials {
    /// The value of a Basic `Authorization` header.
    pub(super) basic: HeaderValue,
    /// Where they came from, for errors.
    pub(super) source: String,
}

impl Credentials {
    /// Finds the credentials for `HOST[:PORT]`. The file is read every time, so that a rotation needs no restart.
    pub(super) fn find(registry: &str) -> Result<Option<Credentials>, RemoteError> {
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        match (variable(USERNAME), variable(PASSWORD)) {
            (Some(username), Some(password)) => {
                let basic = authorization("Basic", &encode(&username, &password));
                Ok(basic.map(|basic| Credentials { basic, source: format!("{USERNAME} and {PASSWORD}") }))
            }
            (None, None) => Credentials::from_docker(registry),
            _ => Err(RemoteError::PartialCredentials),
        }
    }

    fn from_docker(registry: &str) -> Result<Option<Credentials>, RemoteError> {
        let dir = env::var_os("DOCKER_CONFIG").filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let Some(dir) = dir.or_else(|| env::home_dir().map(|home| home.join(".docker"))) else {
            return Ok(None);
        };
        let path = dir.join("config.json");
        let unreadable = |reason: String| RemoteError::DockerConfig { path: path.clone(), reason };
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            // A sandboxed service cannot read its home directory, and must still pull public plugins.
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                tracing::warn!(file = %path.display(), error = %e, "ignoring registry credentials");
                return Ok(None);
            }
            Err(e) => return Err(unreadable(e.to_string())),
        };
        // Syntax errors have a position but quote no content.
        let config: Value = serde_json::from_slice(&text).map_err(|e| unreadable(e.to_string()))?;
        let Some(login) = login(&config, registry) else { return Ok(None) };
        let basic =
            authorization("Basic", &login).ok_or_else(|| unreadable("`auth` is not base64".into()))?;
        Ok(Some(Credentials { basic, source: path.display().to_string() }))
    }
}

/// An `Authorization` value that is hidden from debug output.
pub(super) fn authorization(scheme: &str, secret: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(&format!("{scheme} {secret}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn encode(username: &str, password: &str) -> String {
    STANDARD.encode(format!("{username}:{password}"))
}

/// The registry's `USER:PASSWORD` from `auths`, in base64.
fn login(config: &Value, registry: &str) -> Option<String> {
    config["auths"].as_object()?.iter().find_map(|(key, entry)| {
        // A key may be a URL, as it always is for Docker Hub.
        let host = key.split_once("://").map_or(key.as_str(), |(_, rest)| rest).split('/').next()?;
        if !api_host(host).eq_ignore_ascii_case(api_host(registry)) {
            return None;
        }
        match entry["auth"].as_str().filter(|auth| !auth.is_empty()) {
            Some(auth) => Some(auth.trim().to_owned()),
            None => Some(encode(entry["username"].as_str()?, entry["password"].as_str()?)),
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_login_applies_only_to_its_own_registry() {
        let config = json!({ "auths": {
            "example.com:5000": { "auth": "YTpi" },
            "https://index.docker.io/v1/": { "username": "c", "password": "d" },
            "helper.example.com": {},
        }});
        for (registry, expected) in [
            ("example.com:5000", Some("YTpi")),
            ("docker.io", Some("Yzpk")),
            ("example.com", None),
            ("helper.example.com", None),
        ] {
            assert_eq!(login(&config, registry).as_deref(), expected, "{registry}");
        }
    }
}
