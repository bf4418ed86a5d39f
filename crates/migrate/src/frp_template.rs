//! Go templates in frp's files. `{{ .Envs.NAME }}` becomes `${NAME}`; anything else has to be rendered first.
//!
//! While the file is translated, a variable's name stands between two private-use characters, which every parser takes
//! for text.

const OPEN: char = '\u{F8FD}';
const CLOSE: char = '\u{F8FE}';

/// Replaces the templates with marks. In TOML, a template that is a whole value gets the quotes that it then needs.
///
/// # Errors
/// The line of a template that is not a variable.
pub(crate) fn mark(text: &str, is_toml: bool) -> Result<String, usize> {
    let mut out = String::with_capacity(text.len());
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let mut rest = line;
        let is_comment = line.trim_start().starts_with(['#', ';']);
        while let Some((before, after)) = rest.split_once("{{") {
            let action = after.split_once("}}");
            let variable = action.and_then(|(action, after)| Some((variable(action)?, after)));
            let Some((name, after)) = variable else {
                // A comment may hold a condition or a loop, which frp evaluates all the same.
                let is_control = |action: &str| ["if", "range", "with"].contains(&keyword(action));
                if is_comment && !is_control(after) {
                    break;
                }
                return Err(number);
            };
            let is_bare = is_toml && before.trim_end().ends_with('=') && !before.contains(['"', '\'']);
            let quote = if is_bare { "\"" } else { "" };
            out.push_str(&format!("{before}{quote}{OPEN}{name}{CLOSE}{quote}"));
            rest = after;
        }
        out.push_str(rest);
    }
    Ok(out)
}

fn keyword(action: &str) -> &str {
    action.trim_start_matches(['-', ' ']).split(' ').next().unwrap_or_default()
}

fn variable(action: &str) -> Option<&str> {
    let name = action.trim_matches(['-', ' ']).strip_prefix(".Envs.")?;
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_').then_some(name)
}

pub(crate) fn is_mark(c: char) -> bool {
    c == OPEN || c == CLOSE
}

pub(crate) fn is_in(text: &str) -> bool {
    text.contains(OPEN)
}

pub(crate) fn unmark(text: &str) -> String {
    text.replace(OPEN, "${").replace(CLOSE, "}")
}

/// Turns the marks of a file into references. Such a file is expanded, so every other `$` is escaped.
pub(crate) fn to_references(yaml: String) -> String {
    if is_in(&yaml) { unmark(&yaml.replace('$', "$$")) } else { yaml }
}
