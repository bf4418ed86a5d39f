//! Migration of a file with old spellings or removed keys.
//!
//! An invalid setting is dropped only if it is known not to affect access. Anything else stays in the output, where it
//! prevents startup until it is fixed.

use std::cmp::Reverse;
use std::path::Path;

use piko_units::{ConfigSpec, Invalid};
use serde_yaml::Value;

use crate::check::{Removal, find_removals, remove_key, sort};
use crate::document::Document;
use crate::error::ConfigError;
use crate::file::{Context, File};
use crate::typed::deserialize;
use crate::{advice, expand, include, keys, messages};

/// Sections, at any depth, that only tune performance or diagnostics.
const HARMLESS_SECTIONS: [&str; 5] = ["http_client", "log", "metrics", "rebalance", "tunnel"];
/// Single keys of that kind. All keys that end in `timeout` are, too.
const HARMLESS_KEYS: [&str; 5] = ["grace_period", "interval", "level", "max_packet_size", "shutdown_delay"];

/// A migrated file.
pub struct MigratedFile {
    /// Its text. Comments are lost, secrets are not.
    pub yaml: String,
    /// Renamed keys: old, new.
    pub renamed: Vec<(&'static str, &'static str)>,
    /// Settings that were dropped, each with its position and the reason.
    pub omitted: Vec<String>,
    /// Invalid settings that are still in it.
    pub kept: Vec<ConfigError>,
    root: Value,
}

impl MigratedFile {
    /// For a node's file, the settings that unchanged agents and clients may need. Each line starts with the key.
    pub fn server_advice(&self) -> Vec<String> {
        advice::for_server(&self.root)
    }
}

/// Rewrites a file in current spellings. References (`${VAR}`) stay as they are.
///
/// # Errors
/// If it cannot be read, is not YAML, or gives two spellings of a key different values.
pub fn migrated<T: ConfigSpec>(path: &Path) -> Result<MigratedFile, ConfigError> {
    let context = Context::new::<T>(false);
    let mut file = File::parse::<T>(path, &context)?;
    // Included files are migrated one by one.
    let included = keys::take(&mut file.root, include::KEY);
    let renamed = file.renamed.clone();
    let mut omitted = file.warnings.clone();
    let mut root = file.root.clone();
    let parsed = Document { files: vec![file], schema: context.schema };
    let positions = parsed.positions();
    let (removals, keyless) = find_removals::<T>(&positions, &parsed);
    let (mut dropped, mut kept) = drop_harmless(&mut root, removals);
    kept.extend(keyless);
    sort(&mut dropped, &positions);
    sort(&mut kept, &positions);
    omitted.extend(dropped.iter().map(ToString::to_string));
    if let Some(included) = included {
        keys::put(&mut root, include::KEY, included);
    }
    let yaml = match root.as_mapping().is_some_and(|all| !all.is_empty()) {
        true => serde_yaml::to_string(&root).map_err(|e| positions.error("", &e.to_string()))?,
        false => String::new(),
    };
    Ok(MigratedFile { yaml, renamed, omitted, kept, root })
}

/// Removes the invalid settings that are harmless. Returns their errors, and the errors of those that stay.
fn drop_harmless(root: &mut Value, removals: Vec<Removal>) -> (Vec<ConfigError>, Vec<ConfigError>) {
    let mut dropped = Vec::new();
    let mut kept = Vec::new();
    let mut stays = Vec::new();
    let mut to_remove = Vec::new();
    for Removal { key, error, is_unknown_key, caused_by } in removals {
        let value = keys::lookup(root, &key).unwrap_or(&Value::Null);
        // It may become valid once its reference is expanded, or the key that it depends on is fixed.
        let is_undecided =
            expand::is_in(value) && !is_unknown_key || caused_by.is_some_and(|cause: usize| stays[cause]);
        stays.push(is_undecided || !is_harmless(&key));
        match (is_undecided, is_harmless(&key)) {
            (true, _) => {}
            (false, false) => kept.push(error),
            (false, true) => {
                to_remove.push(key);
                dropped.extend(caused_by.is_none().then_some(error));
            }
        }
    }
    // The last item of a list goes first, so that the others keep their indexes.
    to_remove.sort_by_key(|key| Reverse((key.len(), key.clone())));
    for key in &to_remove {
        remove_key(root, key);
    }
    (dropped, kept)
}

fn is_harmless(key: &str) -> bool {
    let names: Vec<_> = key.split('.').map(|part| keys::part(part).0).collect();
    let last = names.last().copied().unwrap_or_default();
    // Tenants and endpoints have names that users choose.
    let is_in_named = names.iter().any(|name| matches!(*name, "endpoints" | "plugins" | "tenants"));
    let is_tuning = names.iter().any(|name| HARMLESS_SECTIONS.contains(name))
        || HARMLESS_KEYS.contains(&last)
        || last.ends_with("timeout");
    // By the convention of Compose, `x-…` holds anchors. Those are expanded by now.
    key.starts_with("x-") || is_tuning && !is_in_named
}

/// Reads a generated document as a configuration, and validates it.
pub fn validated<T: ConfigSpec>(root: &Value) -> Result<T, Invalid> {
    let config = deserialize::from_value::<T>(root, None).map_err(|e| messages::invalid::<T>(&e))?;
    config.validate().map(|()| config)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};

    use piko_units::Invalid;

    use super::*;

    #[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields, default)]
    struct Root {
        tunnel: Section,
        auth: Auth,
    }

    #[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields, default)]
    struct Section {
        name: String,
        number: u32,
        list: Vec<u32>,
    }

    #[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields, default)]
    struct Auth {
        secret: String,
    }

    impl ConfigSpec for Root {
        const ALIASES: &'static [(&'static str, &'static str)] = &[("there.name", "tunnel.name")];

        fn validate(&self) -> Result<(), Invalid> {
            match self.auth.secret.len() {
                1..32 => Err(Invalid::new("auth.secret", "is too short")),
                _ => Ok(()),
            }
        }
    }

    fn migrated_text(text: &str) -> MigratedFile {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("old.yaml");
        std::fs::write(&file, text).unwrap();
        migrated::<Root>(&file).unwrap()
    }

    /// Returns the migrated YAML, the dropped settings and the remaining errors.
    fn report(text: &str) -> (String, Vec<String>, Vec<String>) {
        let MigratedFile { yaml, omitted, kept, .. } = migrated_text(text);
        (yaml, omitted, kept.iter().map(ToString::to_string).collect())
    }

    /// Dropping a secret that is too short would disable authentication on its port.
    #[test]
    fn invalid_auth_settings_are_kept() {
        let text = "auth:\n  secret: short\n  unknown: 1\ntunnel:\n  number: many\n";
        let (yaml, omitted, kept) = report(text);
        assert_eq!(yaml, "auth:\n  secret: short\n  unknown: 1\ntunnel: {}\n");
        assert!(omitted.len() == 1 && omitted[0].contains("tunnel.number"), "{omitted:?}");
        assert!(
            kept[0].contains(":2:3: auth.secret: ") && kept[1].contains(":3:3: auth.unknown: "),
            "{kept:?}"
        );
    }

    #[test]
    fn unexpanded_references_are_not_validated() {
        let text = "auth:\n  secret: ${SECRET}\ntunnel:\n  number: ${N:1}\n";
        let (yaml, omitted, kept) = report(&format!("{text}x-gone: ${{N}}\n"));
        assert_eq!(yaml, text);
        assert!(
            omitted.len() == 1 && omitted[0].contains("x-gone: unknown key") && kept.is_empty(),
            "{omitted:?}"
        );
    }

    #[test]
    fn dropping_list_items_keeps_the_others() {
        let items: Vec<String> =
            (0..12).map(|n| if n % 9 == 1 { "x".into() } else { n.to_string() }).collect();
        let (yaml, omitted, _) = report(&format!("tunnel:\n  list: [{}]\n", items.join(", ")));
        let list: Value = serde_yaml::from_str(&yaml).unwrap();
        let left: Vec<_> =
            list["tunnel"]["list"].as_sequence().unwrap().iter().filter_map(|n| n.as_u64()).collect();
        assert_eq!((left, omitted.len()), (vec![0, 2, 3, 4, 5, 6, 7, 8, 9, 11], 2));
    }

    #[test]
    fn renames_old_keys_and_reports_dropped_ones() {
        let migrated = migrated_text("there:\n  name: ${NAME}\ntunnel:\n  number: many\nx-gone: 1\n");
        assert_eq!(migrated.renamed, [("there.name", "tunnel.name")]);
        assert_eq!(migrated.yaml, "tunnel:\n  name: ${NAME}\n");
        let report = migrated.omitted;
        assert_eq!(report.len(), 2, "{report:?}");
        assert!(
            report[0].contains(":4:3: tunnel.number: ") && report[1].contains(":5:1: x-gone: unknown key"),
            "{report:?}"
        );
    }
}
