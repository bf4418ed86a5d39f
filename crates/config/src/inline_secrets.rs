//! Keys that hold a secret itself, and the mistake of giving them its path. The text of the path would become the secret,
//! which anyone can guess. The opposite mistake would print the secret as the name of a missing file.

use std::path::Path;

use piko_units::Invalid;
use serde_yaml::Value;

use crate::input::yaml;
use crate::keys::below;
use crate::typed::paths::{self, PathSetting};

const USE_VARIABLE: &str = "pass the secret itself in a variable, or use a public key set with jwks.endpoint";

/// The keys, in which `*` is any entry or item, each with the way to keep its secret out of the configuration.
const SECRETS: [(&str, &str); 11] = [
    ("*.auth.hmac_secret_key", USE_VARIABLE),
    ("proxy.tenants.*.auth.hmac_secret_key", USE_VARIABLE),
    ("upstream.tenants.*.auth.hmac_secret_key", USE_VARIABLE),
    ("cluster.secret", "use secret_file"),
    ("cluster.accepted_secret", "use accepted_secret_file"),
    ("cluster.previous_secret", "use previous_secret_file"),
    ("connect.token", "use token_file"),
    ("events.webhooks.*.secret", "use secret_file"),
    ("plugins.*.secrets.*.value", "use file in place of value"),
    ("proxy.acme.external_account.hmac_key", "use hmac_key_file"),
    ("proxy.logins.*.client_secret", "use client_secret_file"),
];

/// The keys that have no counterpart for a file, each with the alternative.
const WITHOUT_FILE: [(&str, &str); 4] = [
    ("hmac_secret_key", USE_VARIABLE),
    ("rsa_public_key", "pass the PEM text in a variable, or use a key set with jwks.endpoint"),
    ("ecdsa_public_key", "pass the PEM text in a variable, or use a key set with jwks.endpoint"),
    ("basic_auth", "pass the logins in a variable"),
];

/// Rejects a secret that is a path. `file_of` returns the file that sets a key.
///
/// # Errors
/// For the first such secret. The error does not quote it.
pub fn reject_paths_as_secrets<'p>(
    root: &Value,
    file_of: impl Fn(&str) -> Option<&'p Path>,
) -> Result<(), Invalid> {
    for (pattern, hint) in SECRETS {
        for (key, value) in select(root, pattern) {
            if value.as_str().is_some_and(|text| is_path(text, file_of(&key))) {
                let message =
                    format!("is a path, whose text would become a secret that anyone can guess; {hint}");
                return Err(Invalid::new(key, message));
            }
        }
    }
    Ok(())
}

/// Rejects PEM text or a JWT in a key that takes a path. The error does not quote it.
pub(crate) fn reject_secrets_as_paths(settings: &[PathSetting]) -> Result<(), Invalid> {
    for setting in settings {
        if is_file_content(&setting.written.to_string_lossy()) && !setting.resolved.exists() {
            let message =
                "takes the path of a file, not its content; save the text in a file, and name that file";
            return Err(Invalid::new(&setting.key, message));
        }
    }
    Ok(())
}

/// Whether the text is in the PEM format, or starts like a JWT or like PEM text in base64.
fn is_file_content(text: &str) -> bool {
    text.contains("-----BEGIN ") || ["eyJ", "LS0tLS1CRUdJTi"].iter().any(|start| text.starts_with(start))
}

/// The hint for an unknown key, flag or variable that asks for a file, if the `nearest` known one takes no path.
/// Suggesting that one would invite the mistake.
pub fn no_file_hint(unknown: &str, nearest: &str) -> Option<String> {
    let as_key = |name: &str| name.to_ascii_lowercase().replace('-', "_");
    if !["file", "path"].iter().any(|end| as_key(unknown).ends_with(end)) {
        return None;
    }
    let (_, hint) = WITHOUT_FILE.iter().find(|(name, _)| as_key(nearest).ends_with(name))?;
    Some(format!("{nearest} takes no path, and has no counterpart for a file; {hint}"))
}

/// Whether a key of this name holds a secret, in any section.
pub(crate) fn holds_secret(name: &str) -> bool {
    name == "basic_auth" || SECRETS.iter().any(|(pattern, _)| pattern.rsplit('.').next() == Some(name))
}

/// The values that a pattern names, with their keys.
fn select<'v>(root: &'v Value, pattern: &str) -> Vec<(String, &'v Value)> {
    let mut found = vec![(String::new(), root)];
    for part in pattern.split('.') {
        found = found.iter().flat_map(|(key, value)| children(key, value, part)).collect();
    }
    found
}

fn children<'v>(key: &str, value: &'v Value, part: &str) -> Vec<(String, &'v Value)> {
    match (part, value) {
        ("*", Value::Sequence(items)) => {
            items.iter().enumerate().map(|(index, item)| (format!("{key}[{index}]"), item)).collect()
        }
        ("*", Value::Mapping(entries)) => entries
            .iter()
            .filter_map(|(name, entry)| Some((below(key, &yaml::scalar_text(name)?), entry)))
            .collect(),
        _ => value.get(part).map(|child| (below(key, part), child)).into_iter().collect(),
    }
}

/// Whether the text is the path of a file. The file may be missing or out of reach.
fn is_path(text: &str, file: Option<&Path>) -> bool {
    let text = text.trim();
    if paths::resolve(text, file).metadata().is_ok_and(|metadata| !metadata.is_dir()) {
        return true;
    }
    starts_with_directory(text, file) || is_spelled_like_path(text)
}

/// Whether the first of several components is an existing directory. A random secret in base64 can contain slashes too,
/// but hardly starts with the name of one.
fn starts_with_directory(text: &str, file: Option<&Path>) -> bool {
    let parents = Path::new(text).ancestors().skip(1);
    let first = parents.filter(|parent| parent.file_name().is_some()).last();
    first.and_then(Path::to_str).is_some_and(|first| paths::resolve(first, file).is_dir())
}

/// Whether the text has the start or the extension of a path. Base64 has no dots, and a JWT has no slashes.
fn is_spelled_like_path(text: &str) -> bool {
    if text.starts_with("file://") || text.starts_with("$(cat ") {
        return true;
    }
    if text.contains("://") {
        return false;
    }
    if text.ends_with(".key") || text.ends_with(".pem") {
        return true;
    }
    // A generated password can start like a path, but has other symbols too.
    if !text.chars().all(|character| character.is_alphanumeric() || "._-~/ ".contains(character)) {
        return false;
    }
    if ["./", "../", "~/", "/secrets/"].iter().any(|start| text.starts_with(start)) {
        return true;
    }
    let has_extension = [".secret", ".token", ".jwt", ".txt", ".json"].iter().any(|end| text.ends_with(end));
    has_extension && text.contains('/')
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn paths_are_told_from_secrets() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("signing.key"), "").unwrap();
        std::fs::create_dir(dir.path().join("folder")).unwrap();
        let config = dir.path().join("server.yaml");
        for path in ["signing.key", "./signing.key\n", "file://signing.key", "/dev/missing/signing.key"] {
            assert!(is_path(path, Some(&config)), "{path}");
        }
        for secret in ["", "-", "folder", "/q3Zx/Jd0sLr8+Vb1mYc5Tn7Hk2Pw9Ee4Ua6Gi0Of/A=", "//q3Zx", "a\0b"] {
            assert!(!is_path(secret, Some(&config)), "{secret}");
        }
    }

    #[test]
    fn a_relative_path_needs_no_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("folder")).unwrap();
        let config = dir.path().join("server.yaml");
        for path in ["folder/admin", "./admin", "../admin", "~/admin", "admin.key", "missing/cluster.secret"]
        {
            assert!(is_path(path, Some(&config)), "{path}");
        }
        for secret in
            ["q3Zx/Jd0sLr8", "not.a.jwt", "./q3$Zx!Jd0s", "hooks.example.com/T0/B0", "https://a/b.key"]
        {
            assert!(!is_path(secret, Some(&config)), "{secret}");
        }
    }

    #[test]
    fn a_path_is_known_behind_a_prefix_or_with_a_space() {
        for path in [
            "$(cat /etc/piko/admin)",
            "$CREDENTIALS_DIRECTORY/admin.key",
            "@/etc/piko/admin.key",
            "file:///missing/admin",
            "/secrets/piko/admin",
            "./my keys/admin",
            "keys/admin.json",
        ] {
            assert!(is_path(path, None), "{path}");
        }
    }
}
