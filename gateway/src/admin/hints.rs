//! What the codes of failures mean, and what helps: the words of docs/errors.md, which has them once for all.

const TEXT: &str = include_str!("../../../docs/errors.md");

/// An entry of that page.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) means: String,
    pub(super) helps: String,
}

/// The first entry of a code: those of requests come before those of other ports.
pub(super) fn of(code: &str) -> Option<Entry> {
    let quoted = format!("`{code}`");
    let entry = TEXT.split("\n### ").skip(1).find_map(|entry| {
        let (heading, text) = entry.split_once('\n')?;
        heading.contains(&quoted).then(|| text.split("\n## ").next().unwrap_or_default())
    })?;
    let (means, helps) = entry.split_at(entry.find("To act:").or_else(|| entry.find("To look:"))?);
    Some(Entry { means: plain(means), helps: plain(helps) })
}

/// Without Markdown's marks, on one line.
fn plain(text: &str) -> String {
    let mut plain = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('`', "");
    while let Some((before, rest)) = plain.split_once("](")
        && let (Some((start, name)), Some((_, after))) = (before.rsplit_once('['), rest.split_once(')'))
    {
        plain = format!("{start}{name}{after}");
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_of_the_page_says_what_it_means_and_what_helps() {
        let headings = TEXT.lines().filter_map(|line| line.strip_prefix("### "));
        let codes: Vec<_> = headings.flat_map(|heading| heading.split('`').skip(1).step_by(2)).collect();
        assert!(codes.len() > 40, "{}", codes.len());
        for code in codes {
            let entry = of(code);
            let whole =
                entry.as_ref().is_some_and(|entry| !entry.means.is_empty() && !entry.helps.is_empty());
            assert!(whole, "{code}: {entry:?}");
        }
        assert_eq!(of("no_such_code"), None);
        let entry = of("service_refused").map(|entry| entry.helps).unwrap_or_default();
        assert!(entry.starts_with("To look: is the service running? ss -ltn beside the agent"), "{entry}");
        assert_eq!(plain("see \"x\" in\n[operations](operations.md)"), "see \"x\" in operations");
    }
}
