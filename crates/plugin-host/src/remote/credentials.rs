//! Registry credentials, from the environment, Docker's `config.json` or a helper that it names.

use std::path::PathBuf;
use std::{env, fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use serde_json::Value;

use super::credential_helper;
use super::error::RemoteError;
use super::reference::{Reference, api_host};

pub(super) const USERNAME: &str = "PIKO_REGISTRY_USERNAME";
pub(super) const PASSWORD: &str = "PIKO_REGISTRY_PASSWORD";

/// The name under which Docker stores the login for Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// A user name and password.
pub(super) struct Credentials {
    /// The value of a Basic `Authorization` header.
    pub(super) basic: HeaderValue,
    /// Where the credentials came from, for error messages.
    pub(super) source: String,
}

impl Credentials {
    /// Finds the credentials for a repository. The file is read every time, so that a rotation needs no restart.
    pub(super) async fn find(reference: &Reference) -> Result<Option<Credentials>, RemoteError> {
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        match (variable(USERNAME), variable(PASSWORD)) {
            (Some(username), Some(password)) => {
                let basic = authorization("Basic", &encode(&username, &password));
                Ok(basic.map(|basic| Credentials { basic, source: format!("{USERNAME} and {PASSWORD}") }))
            }
            (None, None) => Credentials::from_docker(reference).await,
            _ => Err(RemoteError::PartialCredentials),
        }
    }

    async fn from_docker(reference: &Reference) -> Result<Option<Credentials>, RemoteError> {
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

        if let Some(credentials) = Credentials::from_helper(&config, &reference.registry).await {
            return Ok(Some(credentials));
        }
        let Some(login) = login(&config, &reference.registry, &reference.name) else { return Ok(None) };
        let basic =
            authorization("Basic", &login).ok_or_else(|| unreadable("`auth` is not base64".into()))?;
        Ok(Some(Credentials { basic, source: path.display().to_string() }))
    }

    /// Asks the helper that `config` names for the registry. A helper that fails is skipped: a file copied from a
    /// desktop names one that is not installed, and public plugins need none.
    async fn from_helper(config: &Value, registry: &str) -> Option<Credentials> {
        let mut helpers = config["credHelpers"].as_object().into_iter().flatten();
        let own = helpers.find(|(key, _)| namespace(key, registry).is_some());
        let name = own.map_or(&config["credsStore"], |(_, name)| name).as_str()?;
        if name.is_empty() {
            return None;
        }

        let program = format!("docker-credential-{name}");
        let server = if namespace(DOCKER_HUB, registry).is_some() { DOCKER_HUB } else { registry };
        let login = match credential_helper::get(&program, server).await {
            Ok(login) => login?,
            Err(error) => {
                tracing::warn!(program, %error, "ignoring credential helper");
                return None;
            }
        };
        let basic = authorization("Basic", &encode(&login.username, &login.secret))?;
        Some(Credentials { basic, source: program })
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

/// The part of `registry` that a key of `config.json` stands for, which is empty for all of it.
fn namespace<'a>(key: &'a str, registry: &str) -> Option<&'a str> {
    let (host, namespace) = match key.split_once("://") {
        // Docker's web login stores its OAuth tokens beside the login.
        Some(_) if key.ends_with("/access-token") || key.ends_with("/refresh-token") => return None,
        // The path of a URL is that of the API, not a namespace.
        Some((_, rest)) => (rest.split('/').next()?, ""),
        None => key.split_once('/').unwrap_or((key, "")),
    };
    api_host(host).eq_ignore_ascii_case(api_host(registry)).then(|| namespace.trim_end_matches('/'))
}

/// Returns `USER:PASSWORD` in base64, from the entry of `auths` with the longest namespace that contains the
/// repository.
fn login(config: &Value, registry: &str, repository: &str) -> Option<String> {
    let logins = config["auths"].as_object()?.iter().filter_map(|(key, entry)| {
        let namespace = namespace(key, registry)?;
        let rest = repository.strip_prefix(namespace)?;
        if !namespace.is_empty() && !rest.is_empty() && !rest.starts_with('/') {
            return None;
        }
        let login = match entry["auth"].as_str().filter(|auth| !auth.is_empty()) {
            Some(auth) => auth.trim().to_owned(),
            None => encode(entry["username"].as_str()?, entry["password"].as_str()?),
        };
        Some((namespace.len(), login))
    });
    logins.max_by_key(|(length, _)| *length).map(|(_, login)| login)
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
            "https://index.docker.io/v1/access-token": { "auth": "access" },
            "https://index.docker.io/v1/refresh-token": { "auth": "refresh" },
            "helper.example.com": {},
        }});
        for (registry, expected) in [
            ("example.com:5000", Some("YTpi")),
            ("docker.io", Some("Yzpk")),
            ("example.com", None),
            ("helper.example.com", None),
        ] {
            assert_eq!(login(&config, registry, "a").as_deref(), expected, "{registry}");
        }
    }

    #[test]
    fn the_longest_namespace_wins() {
        let config = json!({ "auths": {
            "example.com": { "auth": "any" },
            "example.com/team": { "auth": "team" },
            "example.com/team/auth": { "auth": "auth" },
        }});
        for (repository, expected) in [("teams/a", "any"), ("team/a", "team"), ("team/auth", "auth")] {
            assert_eq!(login(&config, "example.com", repository).as_deref(), Some(expected));
        }
    }
}
