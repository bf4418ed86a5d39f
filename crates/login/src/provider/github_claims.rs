//! The claims of a GitHub user, and the rules that can match them.

use serde_json::Value;

use crate::session::claims::Claims;

/// The subject is the user's ID, because a name can pass to another account.
pub(super) fn claims(user: &Value, emails: &[Value], orgs: &[Value], teams: &[Value]) -> Option<Claims> {
    let text = |item: &Value| item.as_str().map(str::to_owned);
    let verified = || emails.iter().filter(|email| email["verified"] == true);
    let orgs: Vec<_> = orgs.iter().filter_map(|org| text(&org["login"])).collect();
    let team = |team: &Value| {
        Some(format!("{}/{}", team["organization"]["login"].as_str()?, team["slug"].as_str()?))
    };
    let teams: Vec<_> = teams.iter().filter_map(team).collect();
    // GitHub's names are case-insensitive, and rules are not.
    let spellings = |names: &[String]| -> Value {
        let lowercase =
            names.iter().filter(|name| name.contains(char::is_uppercase)).map(|name| name.to_lowercase());
        names.iter().cloned().chain(lowercase).collect()
    };
    let mut claims = Claims::from_iter([
        ("sub".to_owned(), user["id"].as_u64()?.to_string().into()),
        ("login".to_owned(), spellings(&[text(&user["login"])?])),
        (
            "emails".to_owned(),
            spellings(&verified().filter_map(|email| text(&email["email"])).collect::<Vec<_>>()),
        ),
        ("orgs".to_owned(), spellings(&orgs)),
        ("teams".to_owned(), spellings(&teams)),
        ("groups".to_owned(), spellings(&[orgs, teams].concat())),
    ]);
    match verified().find(|email| email["primary"] == true) {
        Some(primary) => drop(claims.insert("email".to_owned(), primary["email"].clone())),
        None if emails.is_empty() => {}
        None => drop(claims.insert("email_verified".to_owned(), false.into())),
    }
    Some(claims)
}

/// Checks that [`claims`] can have a value that the glob `pattern` matches.
pub(super) fn check_rule(claim: &str, pattern: &str) -> Result<(), String> {
    let is_name =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "-_.*?".contains(c));
    let is_glob = pattern.contains(['*', '?']);
    let is_team = match pattern.split_once('/') {
        Some((org, slug)) => is_name(org) && is_name(slug) && !slug.contains(char::is_uppercase),
        None => is_glob && is_name(pattern),
    };
    let (can_match, expected) = match claim {
        "sub" => (
            is_name(pattern) && pattern.chars().all(|c| c.is_ascii_digit() || "*?".contains(c)),
            "a numeric user ID",
        ),
        "login" => (is_name(pattern), "a user name, such as octocat"),
        "email" | "emails" => (
            (is_glob || pattern.contains('@')) && !pattern.starts_with('@'),
            "an address, such as *@example.com",
        ),
        "orgs" => (is_name(pattern), "an organization, such as acme"),
        "teams" => (is_team, "an organization and a team's lowercase slug, such as acme/sales"),
        "groups" => (is_team || is_name(pattern), "an organization or a team, such as acme or acme/sales"),
        _ => {
            return Err(
                "GitHub has no such claim; use sub, login, email, emails, orgs, teams or groups".into()
            );
        }
    };
    if can_match { Ok(()) } else { Err(format!("{pattern:?} matches no GitHub user; expected {expected}")) }
}
