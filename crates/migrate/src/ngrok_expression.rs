//! The few CEL expressions of ngrok's traffic policies that have an equivalent. Anything else yields `None`.

const EMAIL: [&str; 2] = ["actions.ngrok.oauth.identity.email", "actions.ngrok.oidc.identity.email"];

/// The prefix in `req.url.path.startsWith('/api')`.
pub(crate) fn path_prefix(expression: &str) -> Option<&str> {
    argument(expression.trim().strip_prefix("req.url.path")?, "startsWith")
}

/// The email patterns for which a condition is false: `!EMAIL.endsWith('@example.com')`, `!(EMAIL in ['a@b.c'])` or
/// `EMAIL != 'a@b.c'`.
pub(crate) fn emails_not_denied(expression: &str) -> Option<Vec<String>> {
    let expression = expression.trim();
    let Some(negated) = expression.strip_prefix('!').map(str::trim) else {
        return Some(vec![string(after_email(expression)?.strip_prefix("!=")?)?.to_owned()]);
    };
    let inner = negated.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    let test = after_email(inner.unwrap_or(negated))?;
    if let Some(suffix) = argument(test, "endsWith") {
        return Some(vec![format!("*{suffix}")]);
    }
    let items = test.strip_prefix("in")?.trim().strip_prefix('[')?.strip_suffix(']')?;
    items.split(',').map(|item| string(item).map(str::to_owned)).collect()
}

/// Whether a text means the same as a glob and inside quotes.
pub(crate) fn is_literal(text: &str) -> bool {
    !text.is_empty() && !text.contains(['*', '?', '\\', '\'', '"'])
}

fn after_email(text: &str) -> Option<&str> {
    EMAIL.iter().find_map(|name| text.trim().strip_prefix(name)).map(str::trim)
}

/// The string in `.METHOD('string')`.
fn argument<'a>(call: &'a str, method: &str) -> Option<&'a str> {
    string(call.strip_prefix('.')?.strip_prefix(method)?.strip_prefix('(')?.strip_suffix(')')?)
}

fn string(text: &str) -> Option<&str> {
    let unquoted = |quote: char| text.trim().strip_prefix(quote)?.strip_suffix(quote);
    unquoted('\'').or_else(|| unquoted('"')).filter(|text| is_literal(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_simple_email_conditions_are_translated() {
        let emails =
            |text: &str| emails_not_denied(&text.replace("EMAIL", EMAIL[0])).map(|all| all.join(" "));
        assert_eq!(emails("!EMAIL.endsWith('@a.org')").as_deref(), Some("*@a.org"));
        assert_eq!(emails("!(EMAIL in ['x@a.org', \"y@a.org\"])").as_deref(), Some("x@a.org y@a.org"));
        assert_eq!(emails("EMAIL != 'x@a.org'").as_deref(), Some("x@a.org"));
        for other in [
            "EMAIL.endsWith('@a.org')",
            "!EMAIL.endsWith('@a.org') || EMAIL.endsWith('x@a.org')",
            "!(EMAIL in ['x@a.org']) || (EMAIL in ['y@a.org'])",
            "!(EMAIL in [])",
            "EMAIL != '*'",
        ] {
            assert_eq!(emails(other), None, "{other}");
        }
    }
}
