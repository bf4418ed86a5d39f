//! The claims of a GitHub user.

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
    let spellings =
        |names: &[String]| names.iter().flat_map(|name| [name.clone(), name.to_lowercase()]).collect();
    let mut claims = Claims::from_iter([
        ("sub".to_owned(), user["id"].as_u64()?.to_string().into()),
        ("login".to_owned(), spellings(&[text(&user["login"])?])),
        (
            "emails".to_owned(),
            spellings(&verified().filter_map(|email| text(&email["email"])).collect::<Vec<_>>()),
        ),
        ("orgs".to_owned(), spellings(&orgs)),
        ("teams".to_owned(), spellings(&teams)),
        ("groups".to_owned(), [orgs, teams].concat().into()),
    ]);
    match verified().find(|email| email["primary"] == true) {
        Some(primary) => drop(claims.insert("email".to_owned(), primary["email"].clone())),
        None if emails.is_empty() => {}
        None => drop(claims.insert("email_verified".to_owned(), false.into())),
    }
    Some(claims)
}
