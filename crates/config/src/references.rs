//! Diagnostics for variable references that are unset, or that appear in a file read without expansion.

use std::fmt;
use std::path::PathBuf;

use piko_units::reference_in;
use serde_json::Value as Json;

use crate::empty::is_guard;
use crate::error::{ConfigError, position_suffix};
use crate::expand::{self, Reference};
use crate::file::File;
use crate::keys;
use crate::line_index::Position;

/// Maximum number of errors or warnings reported at once. Each costs time proportional to the file size.
pub(crate) const MAX_REPORTED: usize = 100;

/// A reference to a variable that is not set.
pub(crate) struct Unset {
    path: PathBuf,
    at: Option<Position>,
    message: String,
    /// Whether an empty value could disable access control.
    pub(crate) affects_access: bool,
}

impl fmt::Display for Unset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}: {}", self.path.display(), position_suffix(self.at.as_ref()), self.message)
    }
}

impl From<Unset> for ConfigError {
    fn from(Unset { path, at, message, .. }: Unset) -> ConfigError {
        ConfigError::File { path, at, message }
    }
}

/// Returns the warnings about a file's references. Must be called before they are expanded.
pub(crate) fn warnings(file: &File, expands: bool) -> Vec<String> {
    if !expands {
        return unexpanded(file);
    }
    unset(file).iter().filter(|unset| !unset.affects_access).map(ToString::to_string).collect()
}

/// Returns the references to unset variables. Must be called before they are expanded.
pub(crate) fn unset(file: &File) -> Vec<Unset> {
    if file.references.is_empty() {
        return Vec::new();
    }
    let scalars = scalars(file, expand::is_marked);
    let named = scalars.iter().flat_map(|(key, text)| expand::numbers(text).map(move |number| (key, number)));
    let references = named.filter_map(|(key, number)| Some((key, file.references.get(number)?)));
    let describe = |(key, reference): (&String, &Reference)| {
        let affects_access = is_guard(key);
        let (what, name) = match expand::quotable(reference.text()) {
            Some(name) => (format!("${{{name}}}: {name} is not set"), name),
            None => ("refers to a variable that is not set (write $$ for a literal $)".to_owned(), "NAME"),
        };
        let why = match affects_access {
            true => format!("and this key controls access; write ${{{name}:}} to allow an empty value"),
            false => "so it expands to an empty string".to_owned(),
        };
        let message = format!("{key}: {what}, {why}");
        Unset { path: file.path.clone(), at: file.position(key), message, affects_access }
    };
    let mut unset: Vec<_> = references.filter(|(_, reference)| reference.is_unset()).collect();
    // Errors that prevent startup come first, so that the limit hides none of them.
    unset.sort_by_key(|(key, _)| !is_guard(key));
    unset.into_iter().take(MAX_REPORTED).map(describe).collect()
}

/// Warns about references in a file that is read without `--config.expand-env`.
fn unexpanded(file: &File) -> Vec<String> {
    let describe = |(key, text): (String, String)| {
        let reference = expand::shown(reference_in(&text)?);
        let at = position_suffix(file.position(&key).as_ref());
        let path = file.path.display();
        Some(format!(
            "{path}{at}: {key}: {reference} is not expanded; set --config.expand-env or PIKO_CONFIG_EXPAND_ENV=true \
             to expand it"
        ))
    };
    scalars(file, |text| reference_in(text).is_some())
        .into_iter()
        .take(MAX_REPORTED)
        .filter_map(describe)
        .collect()
}

/// Returns the strings of a file that `wanted` accepts, with their keys.
fn scalars(file: &File, wanted: fn(&str) -> bool) -> Vec<(String, String)> {
    let json = serde_json::to_value(&file.root).unwrap_or(Json::Null);
    keys::strings(&json, &|_, text| wanted(text))
        .into_iter()
        .map(|(key, text)| (key, text.to_owned()))
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};

    use piko_units::{ConfigSpec, Invalid};

    use super::*;
    use crate::file::Context;

    #[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
    struct Any {}

    impl ConfigSpec for Any {
        fn validate(&self) -> Result<(), Invalid> {
            Ok(())
        }
    }

    #[test]
    fn reports_unexpanded_references_except_in_comments() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.yaml");
        std::fs::write(&path, "# ${PIKO_TEST_NONE}\nkeys:\n  - key: ${PIKO_TEST_NONE}\n    more: 1\n")
            .unwrap();
        let [written, expanded] =
            [false, true].map(|expand| File::parse::<Any>(&path, &Context::new::<Any>(expand)).unwrap());
        let as_written = unexpanded(&written);
        let missing = unset(&expanded);
        assert!(
            as_written.len() == 1 && as_written[0].contains(":3:5: keys[0].key: ${PIKO_TEST_NONE} is not")
        );
        assert!(
            missing.len() == 1 && missing[0].to_string().contains(":3:5: keys[0].key: ${PIKO_TEST_NONE}: ")
        );
        assert!(unexpanded(&expanded).is_empty() && unset(&written).is_empty());
    }

    /// Without `client_cas`, a node would not require client certificates.
    #[test]
    fn unset_variable_cannot_disable_access_control() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.yaml");
        let affects_access = |text: &str| {
            std::fs::write(&path, text).unwrap();
            unset(&File::parse::<Any>(&path, &Context::new::<Any>(true)).unwrap())
                .iter()
                .any(|unset| unset.affects_access)
        };
        assert!(affects_access("proxy: {tls: {client_cas: '${PIKO_TEST_NONE}'}}"));
        assert!(affects_access("listeners: [{basic_auth: ['me:pre${PIKO_TEST_NONE}']}]"));
        assert!(affects_access("proxy: {endpoints: {a: {access: {deny_ips: '${PIKO_TEST_NONE}'}}}}"));
        assert!(affects_access("proxy: {endpoints: {a: {routes: [{methods: '${PIKO_TEST_NONE}'}]}}}"));
        for text in [
            "plugins: [{sha256: '${PIKO_TEST_NONE}'}]",
            "plugins: [{endpoints: ['${PIKO_TEST_NONE}-*']}]",
            "plugins: '${PIKO_TEST_NONE}'",
            "upstream: {tenants: '${PIKO_TEST_NONE}'}",
            "admin: {bind_addr: '${PIKO_TEST_NONE}:8002'}",
            "proxy: {endpoints: {a: {routes: [{path: '/${PIKO_TEST_NONE}', public: true}]}}}",
            "proxy: {endpoints: {a: {routes: [{respond: '${PIKO_TEST_NONE}'}]}}}",
            "proxy: {endpoints: {a: {max_body: '${PIKO_TEST_NONE}'}}}",
            "listeners: [{logins: [{allow_emails: ['*@${PIKO_TEST_NONE}example.com']}]}]",
        ] {
            assert!(affects_access(text), "{text}");
        }
        assert!(!affects_access(
            "proxy: {endpoints: {a: {routes: [{respond: {body: '${PIKO_TEST_NONE}'}}]}}}"
        ));
        assert!(!affects_access(
            "proxy: {tls: {client_cas: '${PIKO_TEST_NONE:}'}, url: '${PIKO_TEST_NONE}'}"
        ));
    }
}
