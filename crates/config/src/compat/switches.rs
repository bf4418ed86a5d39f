//! Switches of Piko in Go that have another form here: `access_log: false`, `tls.enabled`, and `""` for no file.

use piko_units::Invalid;
use serde_json::Value as Json;
use serde_yaml::{Mapping, Value};

use crate::input::yaml;
use crate::keys::{self, below};
use crate::typed::scalars;

/// Translates the switches at and below `key`. Adds a key and a warning for each value that is ignored.
pub(crate) fn translate(
    value: &mut Value,
    schema: &Json,
    key: &str,
    warnings: &mut Vec<(String, String)>,
) -> Result<(), Invalid> {
    let has = |name: &str| !schema["properties"][name].is_null();
    if let Some(enabled) = as_bool(value)
        && key.ends_with("access_log")
        && has("disable")
    {
        *value = Mapping::from_iter([("disable".into(), (!enabled).into())]).into();
    }
    match value {
        // A plugin's own configuration has no schema.
        _ if !schema.is_object() => {}
        Value::Mapping(fields) => {
            if has("cert") {
                drop_empty_files(fields);
            }
            if has("client_cas") {
                tls_enabled(fields, key, warnings)?;
            }
            for (name, value) in fields {
                let name = name.as_str().unwrap_or_default();
                translate(value, keys::field(schema, name), &below(key, name), warnings)?;
            }
        }
        Value::Sequence(items) => {
            for (at, item) in items.iter_mut().enumerate() {
                translate(item, &schema["items"], &format!("{key}[{at}]"), warnings)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn as_bool(value: &Value) -> Option<bool> {
    scalars::boolean(&yaml::scalar_text(value)?)
}

fn drop_empty_files(tls: &mut Mapping) {
    let has_cert = tls.get("cert").is_some_and(|cert| cert != "");
    // With a certificate, an empty `client_cas` may be an accident that disables client authentication.
    tls.retain(|name, file| file != "" || name == "client_cas" && has_cert);
}

/// Applies `enabled` of the TLS section at `key`. Here a certificate is what enables TLS.
pub(crate) fn tls_enabled(
    tls: &mut Mapping,
    key: &str,
    warnings: &mut Vec<(String, String)>,
) -> Result<(), Invalid> {
    let Some(enabled) = tls.shift_remove("enabled") else { return Ok(()) };
    let key = below(key, "enabled");
    let has_cert = tls.get("cert").is_some_and(|cert| !cert.is_null());
    match as_bool(&enabled) {
        Some(true) if has_cert => {}
        Some(true) => {
            return Err(Invalid::new(key, "is true, but there is no certificate; set cert and key"));
        }
        Some(false) if tls.get("client_cas").is_some_and(|file| !file.is_null() && file != "") => {
            let message =
                "is false, so client_cas would admit clients without a certificate; remove one of them";
            return Err(Invalid::new(key, message));
        }
        Some(false) => {
            tls.retain(|name, _| !matches!(name.as_str(), Some("cert" | "key" | "client_cas")));
            if has_cert {
                warnings
                    .push((key, "is false, so the certificate is ignored and the port has no TLS".into()));
            }
        }
        None => {
            return Err(Invalid::new(
                key,
                "expected true or false; or remove it, as cert and key enable TLS",
            ));
        }
    }
    Ok(())
}
