//! Migration of a file with old spellings or removed keys.
//!
//! An invalid setting is dropped only if it is known not to affect access. Anything else stays in the output, where it
//! prevents startup until it is fixed.

use std::cmp::Reverse;
use std::path::Path;

use piko_units::ConfigSpec;
use serde_yaml::Value;

use crate::document::Document;
use crate::error::ConfigError;
use crate::file::{Context, File};
use crate::check::{Cut, cut, cuts_of, sort};
use crate::messages::UNKNOWN;
use crate::{expand, include, keys};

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
    pub left_out: Vec<String>,
    /// Invalid settings that are still in it.
    pub kept: Vec<ConfigError>,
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
    let (renamed, mut left_out, mut root) = (file.renamed.clone(), file.warnings.clone(), file.root.clone());
    let parsed = Document { files: vec![file], schema: context.schema };
    let places = parsed.places();
    let (cuts, keyless) = cuts_of::<T>(&places, &parsed);
    let (mut dropped, mut kept) = sift(&mut root, cuts);
    kept.extend(keyless);
    sort(&mut dropped, &places);
    sort(&mut kept, &places);
    left_out.extend(dropped.iter().map(ToString::to_string));
    if let Some(included) = included {
        keys::put(&mut root, include::KEY, included);
    }
    let yaml = match root.as_mapping().is_some_and(|all| !all.is_empty()) {
        true => serde_yaml::to_string(&root).map_err(|e| places.mistake("", &e.to_string()))?,
        false => String::new(),
    };
    Ok(MigratedFile { yaml, renamed, left_out, kept })
}

/// Removes the invalid settings that are harmless. Returns their errors, and the errors of those that stay.
fn sift(root: &mut Value, cuts: Vec<Cut>) -> (Vec<ConfigError>, Vec<ConfigError>) {
    let (mut dropped, mut kept, mut stays, mut gone) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for Cut { key, mistake, follows } in cuts {
        let value = keys::lookup(root, &key).unwrap_or(&Value::Null);
        // It may become valid once its reference is expanded, or the key that it depends on is fixed.
        let is_undecided = expand::is_in(value) && !mistake.to_string().contains(UNKNOWN)
            || follows.is_some_and(|cause: usize| stays[cause]);
        stays.push(is_undecided || !is_harmless(&key));
        match (is_undecided, is_harmless(&key)) {
            (true, _) => {}
            (false, false) => kept.push(mistake),
            (false, true) => {
                gone.push(key);
                dropped.extend(follows.is_none().then_some(mistake));
            }
        }
    }
    // The last item of a list goes first, so that the others keep their indexes.
    gone.sort_by_key(|key| Reverse((key.len(), key.clone())));
    for key in &gone {
        cut(root, key);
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

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};

    use piko_units::Invalid;

    use super::*;

    #[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields, default)]
    struct Now {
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

    impl ConfigSpec for Now {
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
        migrated::<Now>(&file).unwrap()
    }

    /// Returns the migrated YAML, the dropped settings and the remaining errors.
    fn told(text: &str) -> (String, Vec<String>, Vec<String>) {
        let MigratedFile { yaml, left_out, kept, .. } = migrated_text(text);
        (yaml, left_out, kept.iter().map(ToString::to_string).collect())
    }

    /// Dropping a secret that is too short would disable authentication on its port.
    #[test]
    fn what_guards_a_port_stays_however_wrong_it_is() {
        let text = "auth:\n  secret: short\n  unknown: 1\ntunnel:\n  number: many\n";
        let (yaml, left_out, kept) = told(text);
        assert_eq!(yaml, "auth:\n  secret: short\n  unknown: 1\ntunnel: {}\n");
        assert!(left_out.len() == 1 && left_out[0].contains("tunnel.number"), "{left_out:?}");
        assert!(
            kept[0].contains(":2:3: auth.secret: ") && kept[1].contains(":3:3: auth.unknown: "),
            "{kept:?}"
        );
    }

    #[test]
    fn a_reference_is_not_judged_before_it_is_filled_in() {
        let text = "auth:\n  secret: ${SECRET}\ntunnel:\n  number: ${N:1}\n";
        let (yaml, left_out, kept) = told(&format!("{text}x-gone: ${{N}}\n"));
        assert_eq!(yaml, text);
        assert!(
            left_out.len() == 1 && left_out[0].contains("x-gone: unknown key") && kept.is_empty(),
            "{left_out:?}"
        );
    }

    #[test]
    fn items_that_are_left_out_take_no_others_with_them() {
        let items: Vec<String> =
            (0..12).map(|n| if n % 9 == 1 { "x".into() } else { n.to_string() }).collect();
        let (yaml, left_out, _) = told(&format!("tunnel:\n  list: [{}]\n", items.join(", ")));
        let list: Value = serde_yaml::from_str(&yaml).unwrap();
        let left: Vec<_> =
            list["tunnel"]["list"].as_sequence().unwrap().iter().filter_map(|n| n.as_u64()).collect();
        assert_eq!((left, left_out.len()), (vec![0, 2, 3, 4, 5, 6, 7, 8, 9, 11], 2));
    }

    #[test]
    fn old_names_are_new_ones_and_what_has_no_place_is_told() {
        let migrated = migrated_text("there:\n  name: ${NAME}\ntunnel:\n  number: many\nx-gone: 1\n");
        assert_eq!(migrated.renamed, [("there.name", "tunnel.name")]);
        assert_eq!(migrated.yaml, "tunnel:\n  name: ${NAME}\n");
        let told = migrated.left_out;
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(
            told[0].contains(":4:3: tunnel.number: ") && told[1].contains(":5:1: x-gone: unknown key"),
            "{told:?}"
        );
    }
}
