//! Warnings about a valid configuration, such as exposed secrets and unknown environment variables.

use std::path::Path;

use piko_units::{ConfigSpec, Secret};
use serde_json::Value as Json;

use crate::blank::Contents;
use crate::changes::FileKeys;
use crate::compat::removed;
use crate::document::{self, Document};
use crate::empty::{AUTH_KEYS, open_tenant_warning, sections_of_open_tenants, token_key_owner};
use crate::error::ConfigError;
use crate::file::File;
use crate::flags::Flags;
use crate::inline_secrets::no_file_hint;
use crate::keys::{self, Key};
use crate::load::load_from;
use crate::positions::Positions;
use crate::terminal::shown;
use crate::{effective, expand, references, structured};

/// Suffixes of keys that name a file containing a secret.
const SECRET_FILES: [&str; 4] = ["secret_file", "token_file", "tls.key", "tls.client.key"];

/// Returns the warnings about a loaded configuration. `known` lists the variables of all commands, since several may
/// share one environment.
pub fn warnings<T: ConfigSpec>(flags: &Flags<T>, config: &T, known: &[String]) -> Vec<String> {
    let document = document::of_flags(flags).ok().flatten();
    let positions = document.as_ref().map(Document::positions);
    let mut all: Vec<_> =
        of_settings(config, positions.as_ref()).iter().map(|warning| shown(warning)).collect();
    all.extend(of_sources(flags, config, document.as_ref(), known));
    all
}

/// Like [`load_with_keys`](crate::load_with_keys), but also returns the warnings about the files, flags and
/// variables, for a caller that reports [`ConfigSpec::warnings`] itself. `known` lists the variables of all commands.
pub fn load_with_warnings<T: ConfigSpec>(
    flags: &Flags<T>,
    known: &[String],
) -> Result<(T, FileKeys, Vec<String>), ConfigError> {
    let document = document::of_flags(flags)?;
    let (config, file_keys) = load_from(flags, document.as_ref())?;
    let warnings = of_sources(flags, &config, document.as_ref(), known);
    Ok((config, file_keys, warnings))
}

/// Returns the warnings about the files, flags and variables.
fn of_sources<T: ConfigSpec>(
    flags: &Flags<T>,
    config: &T,
    document: Option<&Document>,
    known: &[String],
) -> Vec<String> {
    let keys = keys::of::<T>();
    let json = serde_json::to_value(config).unwrap_or(Json::Null);
    let positions = document.map(Document::positions);
    let mut all = secrets_in_arguments(flags, &json, &keys);
    all.extend(of_files(&json, positions.as_ref()));
    let variables: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
        .collect();
    let by_reference = |key: &Key| {
        let positions = positions.as_ref()?;
        let text = positions.find(&key.path)?.text()?;
        expand::is_marked(text).then(|| positions.show(&key.path))?
    };
    let origin = |key: &Key| effective::origin(flags, None, key).or_else(|| by_reference(key));
    all.extend(empty_auth_keys(&json, &keys, origin));
    all.extend(structured::warnings(&keys, &json));
    let files = || document.iter().flat_map(|document| &document.files);
    all.extend(files().flat_map(|file| references::warnings(file, flags.expands())));
    let references = files().flat_map(|file| &file.references);
    let named: Vec<&str> = references.map(|reference| reference.name.as_str()).collect();
    all.extend(unknown_variables(&variables, known, &named));
    all.extend(files().flat_map(|file| file.warnings.clone()));
    all.extend(document.iter().flat_map(|document| blank_files(&document.files)));
    all.extend(removed_overrides(flags));
    all.iter().map(|warning| shown(warning)).collect()
}

/// A warning for each blank file. `files` starts with the main file.
pub(crate) fn blank_files(files: &[File]) -> Vec<String> {
    let mut all = Vec::new();
    for (index, file) in files.iter().enumerate() {
        // The packages install a main file that has only comments.
        let is_template = index == 0 && !file.text.trim().is_empty();
        if file.contents == Contents::Blank && !is_template {
            let path = file.path.display();
            all.push(format!(
                "{path}: the file has no settings; restore it, or write `{{}}` in it if that is intended"
            ));
        }
    }
    all
}

/// Flags and variables that set a removed key.
fn removed_overrides<T: ConfigSpec>(flags: &Flags<T>) -> Vec<String> {
    let mut all = Vec::new();
    for (key, hint) in T::REMOVED {
        let flag = (format!("--{}", keys::flag(key)), flags.given(key).and_then(|mut texts| texts.pop()));
        let variable = (keys::env(key), std::env::var(keys::env(key)).ok());
        for (origin, text) in [flag, variable] {
            if text.is_some_and(|text| !matches!(text.as_str(), "" | "false")) {
                all.push(format!("{origin}: {}", removed::warning(hint)));
            }
        }
    }
    all
}

/// Returns the warnings that do not depend on flags or the environment.
pub(crate) fn file_warnings<T: ConfigSpec>(positions: &Positions, config: &T) -> Vec<String> {
    let mut all = of_settings(config, Some(positions));
    all.extend(of_files(&serde_json::to_value(config).unwrap_or(Json::Null), Some(positions)));
    all
}

/// Returns the configuration's own warnings, each with the position of its key.
fn of_settings<T: ConfigSpec>(config: &T, positions: Option<&Positions>) -> Vec<String> {
    let locate = |warning: String| {
        let at =
            warning.split_once(": ").zip(positions).and_then(|((key, _), positions)| positions.show(key));
        at.map_or(warning.clone(), |at| format!("{warning} ({at})"))
    };
    config.warnings().into_iter().map(locate).collect()
}

/// Warns about secrets that others can read, and about keys that a file leaves empty.
fn of_files(json: &Json, positions: Option<&Positions>) -> Vec<String> {
    let mut all = Vec::new();
    // Plugins define the meaning of their own keys.
    let names_file = |key: &str, _: &str| {
        SECRET_FILES.iter().any(|end| key.ends_with(end)) && !key.starts_with("plugins[")
    };
    for (key, path) in keys::strings(json, &names_file) {
        all.extend(world_readable(Path::new(path)).map(|hint| format!("{key}: {hint}")));
    }
    if let Some(positions) = positions {
        all.extend(open_tenants(json, positions));
        // Header values are redacted in case they are secret, but most are not.
        let is_secret = |key: &str, text: &str| {
            text == Secret::SHOWN && !(key.starts_with("proxy.endpoints.") && key.contains(".headers."))
        };
        for (key, _) in &keys::strings(json, &is_secret) {
            let Some(resolved) = positions.find(key) else { continue };
            if resolved.text().is_some_and(|text| !expand::is_marked(text) && !is_bare_store_url(key, text)) {
                all.extend(world_readable(&resolved.source.path).map(|hint| format!("{key}: {hint}")));
            }
        }
    }
    all
}

/// Warns about each tenant whose `auth` section in the file leaves it open, as an unset value in a template does.
fn open_tenants(json: &Json, positions: &Positions) -> Vec<String> {
    let written = |key: &str| positions.find(key)?.value();
    let describe = |section: String| open_tenant_warning(&section, written, |key| positions.show(key));
    sections_of_open_tenants(json).into_iter().filter_map(describe).take(references::MAX_REPORTED).collect()
}

/// Whether it is the URL of a store without credentials. Other URLs may have a secret in their path.
fn is_bare_store_url(key: &str, text: &str) -> bool {
    (key == "store.url" || key.starts_with("store.sentinels[")) && !text.contains(['@', '?'])
}

/// Warns about secrets on the command line, which every local user can read.
fn secrets_in_arguments<T: ConfigSpec>(flags: &Flags<T>, json: &Json, keys: &[Key]) -> Vec<String> {
    let typed = keys.iter().filter(|key| !flags.values(key).is_empty());
    let pointer = |key: &Key| format!("/{}", key.path.replace('.', "/"));
    let secret = typed.filter(|key| json.pointer(&pointer(key)).is_some_and(is_secret));
    let describe = |key: &Key| {
        format!(
            "--{}: every user of this machine can read arguments; use {} or a file instead",
            key.flag(),
            key.env_names(&[]).join("")
        )
    };
    secret.map(describe).collect()
}

/// Warns about auth keys that a flag or variable sets to an empty value, which leaves the port unauthenticated.
fn empty_auth_keys(json: &Json, keys: &[Key], origin: impl Fn(&Key) -> Option<String>) -> Vec<String> {
    let given =
        |path: &str| json.pointer(&format!("/{}", path.replace('.', "/"))).is_some_and(|value| value != "");
    let describe = |key: &Key| {
        let port = token_key_owner(&key.path)?;
        let is_open = !AUTH_KEYS.iter().any(|auth_key| given(&format!("{port}.auth.{auth_key}")));
        if !is_open {
            return None;
        }
        let origin = origin(key)?;
        Some(format!("{}: is empty ({origin}), so the {port} port does not require a token", key.path))
    };
    keys.iter().filter_map(describe).collect()
}

/// Returns a warning if the file exists and is world-readable.
#[cfg(unix)]
fn world_readable(path: &Path) -> Option<String> {
    use std::os::unix::fs::MetadataExt as _;
    let meta = std::fs::metadata(path).ok()?;
    let path = path.display();
    (meta.is_file() && meta.mode() & 0o004 != 0)
        .then(|| format!("every user of this machine can read the secret in {path}: make sure that piko's user or group owns it, \
             then run chmod o= {path}"))
}

/// Not checked on Windows, where files inherit the ACL of their directory.
#[cfg(not(unix))]
fn world_readable(_: &Path) -> Option<String> {
    None
}

/// Warns about unknown `PIKO_` variables and suggests the closest known name. Never includes values.
fn unknown_variables(variables: &[(String, String)], known: &[String], named: &[&str]) -> Vec<String> {
    let mut unknown: Vec<_> = variables
        .iter()
        .filter(|(name, value)| name.starts_with("PIKO_") && !is_service_link(name, value))
        .map(|(name, _)| name.as_str())
        .filter(|name| !known.iter().any(|known| known == name) && !named.contains(name))
        .collect();
    unknown.sort_unstable();
    let describe = |name: &str| {
        let near = |known: &&String| strsim::jaro_winkler(known, name);
        let nearest = known.iter().max_by(|a, b| near(a).total_cmp(&near(b)));
        match nearest {
            Some(known) if near(&known) > 0.85 => {
                let hint = no_file_hint(name, known).unwrap_or_else(|| format!("did you mean {known}?"));
                format!("{name}: unknown variable, ignored; {hint}")
            }
            _ => format!("{name}: unknown variable, ignored"),
        }
    };
    unknown.into_iter().map(describe).collect()
}

/// Whether Kubernetes or Docker injected this variable to describe a service named `piko`.
fn is_service_link(name: &str, value: &str) -> bool {
    let of_port =
        name.split("_PORT_").nth(1).is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let of_service = name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT");
    of_port || of_service || ["tcp://", "udp://"].iter().any(|scheme| value.starts_with(scheme))
}

fn is_secret(value: &Json) -> bool {
    value == Secret::SHOWN
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn unknown_variable_warns_with_a_suggestion() {
        let known = ["PIKO_CONNECT_TOKEN", "PIKO_PROXY_BIND_ADDR"].map(str::to_owned);
        let set = [
            ("PIKO_CONNECT_TOKEN", "x"),
            ("PIKO_CONECT_TOKEN", "hunter2"),
            ("PIKO_ZZZ", "1"),
            ("PIKO_IN_THE_FILE", "1"),
            ("PIKO_PUBLIC_SERVICE_HOST", "10.0.0.1"),
            ("PIKO_PUBLIC_SERVICE_PORT_PROXY", "8000"),
            ("PIKO_PUBLIC_PORT", "tcp://10.0.0.1:8000"),
            ("PIKO_PUBLIC_PORT_8000_TCP_ADDR", "10.0.0.1"),
            ("PATH", "/bin"),
        ];
        let set = set.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let warnings = unknown_variables(&set, &known, &["PIKO_IN_THE_FILE"]);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(
            warnings[0].starts_with("PIKO_CONECT_TOKEN: ") && warnings[0].ends_with("PIKO_CONNECT_TOKEN?")
        );
        assert!(warnings[1].starts_with("PIKO_ZZZ: ") && !warnings[1].contains("mean PIKO"), "{warnings:?}");
        assert!(!warnings.concat().contains("hunter2"));
    }

    #[test]
    fn empty_auth_key_warns() {
        let key = |path: &str| Key {
            path: path.into(),
            help: String::new(),
            default: "".into(),
            shape: keys::Shape::Text,
            schema: Json::Null,
        };
        let keys =
            ["admin.auth.hmac_secret_key", "admin.auth.audience", "proxy.auth.hmac_secret_key"].map(key);
        let json = serde_json::json!({
            "admin": { "auth": { "hmac_secret_key": "", "audience": "" } },
            "proxy": { "auth": { "hmac_secret_key": "", "jwks": { "endpoint": "https://x" } } },
        });
        let warnings = empty_auth_keys(&json, &keys, |_| Some("PIKO_X".into()));
        assert_eq!(
            warnings,
            ["admin.auth.hmac_secret_key: is empty (PIKO_X), so the admin port does not require a token"]
        );
        assert!(empty_auth_keys(&json, &keys, |_| None).is_empty(), "an empty default needs no warning");
    }

    #[test]
    fn world_readable_secret_warns_with_a_hint() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mode = |mode| {
            std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            world_readable(file.path())
        };
        assert!(
            mode(0o644).unwrap().ends_with(&format!("owns it, then run chmod o= {}", file.path().display()))
        );
        assert_eq!(mode(0o640), None);
        assert_eq!(mode(0o600), None);
        assert_eq!(world_readable(Path::new("/does/not/exist")), None);
    }
}
