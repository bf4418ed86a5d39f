//! Check results, as text or JSON.

use std::fmt::Write as _;

use piko_units::text::escape_bidi;
use serde::Serialize;

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Good,
    /// Works, but is degraded or may fail soon.
    Warning,
    /// Does not work.
    Problem,
    /// Could not be checked.
    Skipped,
}

/// The result of one check. The field names are part of the `--json` output.
#[derive(Debug, Serialize)]
struct Check {
    name: String,
    state: State,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "cure")]
    hint: Option<String>,
}

/// All check results, in order.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    checks: Vec<Check>,
}

impl Report {
    pub(super) fn good(&mut self, name: &str, message: String) {
        self.add(name, State::Good, message, None);
    }

    pub(super) fn warn(&mut self, name: &str, message: String, hint: &str) {
        self.add(name, State::Warning, message, Some(hint));
    }

    pub(super) fn problem(&mut self, name: &str, message: String, hint: &str) {
        self.add(name, State::Problem, message, Some(hint));
    }

    pub(super) fn skip(&mut self, name: &str, message: String) {
        self.add(name, State::Skipped, message, None);
    }

    fn add(&mut self, name: &str, state: State, message: String, hint: Option<&str>) {
        let hint = hint.filter(|hint| !hint.is_empty()).map(str::to_owned);
        self.checks.push(Check { name: name.to_owned(), state, message, hint });
    }

    /// Whether no check found a problem.
    pub(super) fn is_healthy(&self) -> bool {
        !self.checks.iter().any(|check| check.state == State::Problem)
    }

    /// Renders one line per check, with its hint below.
    pub(super) fn render(&self) -> String {
        let mut text = String::new();
        for Check { name, state, message, hint } in &self.checks {
            let state = match state {
                State::Good => "ok",
                State::Warning => "WARNING",
                State::Problem => "PROBLEM",
                State::Skipped => "skipped",
            };
            // Writing to a string does not fail.
            let _ = writeln!(text, "{state:<8} {}: {}", sanitize(name), sanitize(message));
            if let Some(hint) = hint {
                let _ = writeln!(text, "{:<8} hint: {}", "", sanitize(hint));
            }
        }
        let count = |state, noun: &str| match self.checks.iter().filter(|check| check.state == state).count()
        {
            1 => format!("1 {noun}"),
            count => format!("{count} {noun}s"),
        };
        let _ = writeln!(text, "{}, {}", count(State::Problem, "problem"), count(State::Warning, "warning"));
        text
    }
}

/// Replaces control characters, since some text comes from a remote server.
fn sanitize(text: &str) -> String {
    escape_bidi(text).chars().map(|char| if char.is_control() { ' ' } else { char }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_not_problems_and_hints_follow() {
        let mut report = Report::default();
        report.good("dns", "it has an address".to_owned());
        report.warn("clock", "late\x1b[2J\u{202e}".to_owned(), "set it");
        assert!(report.is_healthy());
        report.problem("tcp", "refused".to_owned(), "");
        assert!(!report.is_healthy());
        let output = report.render();
        assert_eq!(
            output,
            "ok       dns: it has an address\nWARNING  clock: late [2J\\u202e\n         hint: set it\n\
             PROBLEM  tcp: refused\n1 problem, 1 warning\n"
        );
    }
}
