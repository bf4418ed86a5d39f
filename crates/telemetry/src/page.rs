//! Security headers, style sheet and script shared by the built-in web pages.

use http::{HeaderMap, HeaderValue, header};

/// The style sheet of all pages.
pub const STYLE: &str = include_str!("page/base.css");
/// The script helpers of all pages.
pub const SCRIPT: &str = include_str!("page/base.js");

/// Adds the security headers that every response carries.
pub fn harden(headers: &mut HeaderMap) {
    let all = [
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_FRAME_OPTIONS, "DENY"),
    ];
    for (name, value) in all {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    headers.insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
}

/// Allows only same-origin scripts, styles and requests, and images that the script creates.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src blob:; \
                      form-action 'none'; frame-ancestors 'none'; base-uri 'none'";

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::collections::HashMap;

    use super::*;

    /// Relative luminance as defined by WCAG 2.2.
    fn luminance(color: &str) -> f64 {
        let part = |at: usize| {
            let value = f64::from(u8::from_str_radix(&color[at..at + 2], 16).unwrap()) / 255.0;
            if value <= 0.04045 { value / 12.92 } else { ((value + 0.055) / 1.055).powf(2.4) }
        };
        0.2126 * part(1) + 0.7152 * part(3) + 0.0722 * part(5)
    }

    #[test]
    fn text_contrast_meets_wcag_in_both_themes() {
        let (light, dark) = STYLE.split_once("prefers-color-scheme: dark").unwrap();
        let mut colors = HashMap::new();
        for theme in [light, dark] {
            // The dark theme inherits any color that it does not override.
            for (name, rest) in theme.split("--").skip(1).filter_map(|part| part.split_once(": #")) {
                colors.insert(name, format!("#{}", &rest[..6]));
            }
            for background in ["back", "near", "chosen"] {
                for text in ["text", "soft", "key", "good", "move", "bad", "worst"] {
                    let a = luminance(&colors[background]);
                    let b = luminance(&colors[text]);
                    let contrast = (a.max(b) + 0.05) / (a.min(b) + 0.05);
                    assert!(contrast >= 4.5, "{text} on {background}: {contrast:.2}");
                }
            }
        }
    }
}
