//! Quoting for the commands that Piko prints for a user to paste.

/// Quotes `text` for a POSIX shell, if necessary.
pub(crate) fn shell_word(text: &str) -> String {
    if text.chars().all(|char| char.is_ascii_alphanumeric() || "/._-,".contains(char)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::shell_word;

    #[test]
    fn paths_are_single_words() {
        assert_eq!(shell_word("/etc/piko/server.yaml"), "/etc/piko/server.yaml");
        assert_eq!(shell_word("/it's $HOME"), r"'/it'\''s $HOME'");
    }
}
