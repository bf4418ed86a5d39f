//! Spellings of endpoint names and of patterns for them.

use std::borrow::Cow;

/// Lowercases the endpoint in `NAME` or `TENANT/NAME`. A host reaches every endpoint whose name folds alike, so a guard
/// compares this form. Tenant IDs never come from a host's text, and stay as they are.
pub fn fold_name(name: &str) -> Cow<'_, str> {
    let (tenant, endpoint) = name.split_at(name.find('/').unwrap_or(0));
    if endpoint.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned([tenant, &endpoint.to_ascii_lowercase()].concat())
    } else {
        Cow::Borrowed(name)
    }
}

/// A pattern applies both as written and folded. The two match different tenants, whose IDs are case-sensitive.
pub fn spellings(pattern: &str) -> [Cow<'_, str>; 2] {
    [pattern.into(), fold_name(pattern)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_endpoint_is_folded() {
        assert_eq!(fold_name("Pay*"), "pay*");
        assert_eq!(fold_name("Acme/Payroll"), "Acme/payroll");
    }
}
