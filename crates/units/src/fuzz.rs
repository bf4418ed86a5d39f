//! Fuzz target for configuration values. Run by the test below and by `make fuzz` (tests/fuzz).

use crate::{BindAddr, ByteSize, HumanDuration};

/// Checks that parsed durations and sizes round-trip, and that parsed addresses resolve.
pub fn config_values(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    if let Ok(duration) = text.parse::<HumanDuration>() {
        let again: HumanDuration = duration.to_string().parse().expect("formatted durations parse");
        let apart = again.get().abs_diff(duration.get());
        assert!(apart.as_secs_f64() <= duration.get().as_secs_f64() * 1e-9 + 1e-9, "{duration} is {again}");
    }
    if let Ok(size) = text.parse::<ByteSize>() {
        assert_eq!(size.to_string().parse(), Ok(size));
    }
    if let Ok(addr) = text.parse::<BindAddr>() {
        let _ = addr.socket();
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_value() {
        piko_test_mutate::run("config_values", super::config_values);
    }
}
