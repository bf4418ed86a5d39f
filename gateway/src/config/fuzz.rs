//! Fuzz target for configuration files, run by the test below and by `make fuzz` (tests/fuzz).

use piko_units::ConfigSpec as _;

use super::Config;

/// Checks that any configuration that parses can be validated and survives a serialization round trip.
pub fn server_config(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let Ok(config) = serde_yaml::from_str::<Config>(text) else { return };
    if let Err(invalid) = config.validate() {
        assert!(!invalid.key.is_empty() && !invalid.message.is_empty(), "error has a key and a message");
    }
    let Ok(written) = serde_json::to_value(&config) else { return };
    let again: Config = serde_json::from_value(written.clone()).expect("serialized config parses");
    assert_eq!(serde_json::to_value(again).expect("config serializes"), written);
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_file() {
        piko_test_mutate::run("server_config", super::server_config);
    }
}
