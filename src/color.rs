//! Color detection for terminal output.

/// False if `NO_COLOR` is set and not empty (<https://no-color.org>).
pub(crate) fn is_enabled() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
