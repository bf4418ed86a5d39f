//! Plain-text meanings and hints of error codes, for the cluster overview.

use piko_wire::failure::catalog;

/// The `means` and `helps` fields of an error in the overview.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) means: String,
    pub(crate) helps: String,
}

/// Returns `None` for an unknown code, which a newer node may report.
pub(crate) fn of(code: &str) -> Option<Entry> {
    let entry = catalog::find(code)?;
    let status = entry.status_text().map(|status| format!("{status}. ")).unwrap_or_default();
    Some(Entry {
        means: format!("{status}{}", entry.meaning).replace('`', ""),
        helps: format!("{} Who acts: {}.", entry.hint, entry.owner.name()).replace('`', ""),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_plain_text() {
        let expected = Entry {
            means: "502. The host name in the listener's addr does not resolve.".into(),
            helps: "Run getent hosts NAME on the agent's host. Who acts: service operator.".into(),
        };
        assert_eq!(of("service_dns"), Some(expected));
        assert_eq!(of("no_such_code"), None);
    }
}
