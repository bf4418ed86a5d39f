//! The environment variables that commands recognize.

use piko_units::ConfigSpec;

use crate::keys;

/// Variables that every command accepts and that do not correspond to keys.
const ALWAYS_KNOWN: [&str; 3] = ["PIKO_CONFIG_PATH", "PIKO_CONFIG_EXPAND_ENV", DUMPABLE];
/// The variable that allows debuggers and core dumps (see the binary's `src/memory.rs`).
pub const DUMPABLE: &str = "PIKO_DUMPABLE";

/// Returns the environment variables that a command with configuration `T` recognizes.
pub fn variables<T: ConfigSpec>() -> Vec<String> {
    let keys = keys::of::<T>();
    let names = keys.iter().flat_map(|key| key.env_names(T::ALIASES));
    let removed = T::REMOVED.iter().map(|(key, _)| keys::env(key));
    names.chain(removed).chain(ALWAYS_KNOWN.map(str::to_owned)).collect()
}
