//! Table output for JSON values. Cells wrap to fit the terminal, and color is optional.

use std::io::IsTerminal as _;

use piko_units::text::escape_bidi;
use serde_json::Value;

use crate::color;

/// Columns are not shrunk below this many characters.
const MIN_COLUMN_WIDTH: usize = 8;
/// The column separator.
const GAP: &str = "  ";

/// Output settings for a table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Look {
    /// Maximum line width in characters; `None` for unlimited.
    pub(crate) width: Option<usize>,
    pub(crate) colours: bool,
}

impl Look {
    /// The settings for standard output: the terminal's width, or unlimited if redirected. `COLUMNS` overrides both.
    pub(crate) fn of_stdout() -> Look {
        let configured = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
        let is_terminal = std::io::stdout().is_terminal();
        let width = match configured {
            Some(width) => Some(width),
            None if is_terminal => terminal_size::terminal_size().map(|(width, _)| usize::from(width.0)),
            None => None,
        };
        Look { width, colours: is_terminal && color::is_enabled() }
    }
}

/// Renders a list of objects with one column per field, or a map as key-value rows.
pub(crate) fn table(value: &Value, look: Look) -> String {
    let mut rows: Vec<Vec<String>> = Vec::new();
    let mut has_header = false;
    match value {
        Value::Array(items) => {
            let objects = || items.iter().filter_map(Value::as_object);
            // Rows may have different fields.
            let mut names: Vec<&String> = Vec::new();
            for name in objects().flat_map(|object| object.keys()) {
                if !names.contains(&name) {
                    names.push(name);
                }
            }
            has_header = !names.is_empty();
            rows.extend(has_header.then(|| names.iter().map(|name| name.to_uppercase()).collect()));
            let cell = |value: Option<&Value>| value.map_or_else(String::new, text);
            rows.extend(objects().map(|object| names.iter().map(|name| cell(object.get(*name))).collect()));
        }
        Value::Object(map) => rows.extend(map.iter().map(|(key, value)| vec![sanitize(key), text(value)])),
        other => rows.push(vec![text(other)]),
    }
    draw(&rows, has_header, look)
}

fn draw(rows: &[Vec<String>], has_header: bool, look: Look) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let natural = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths = fit((0..columns).map(natural).collect(), look.width);
    let mut out = String::new();
    for (i, row) in rows.iter().enumerate() {
        let cells: Vec<Vec<String>> =
            row.iter().zip(&widths).map(|(cell, width)| wrap(cell, *width)).collect();
        for line in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            let pad = |(cell, width): (&Vec<String>, &usize)| {
                let text = cell.get(line).map(String::as_str).unwrap_or_default();
                let padding = " ".repeat(width.saturating_sub(text.chars().count()));
                format!("{}{padding}", paint(text, has_header && i == 0, look.colours))
            };
            let parts: Vec<_> = cells.iter().zip(&widths).map(pad).collect();
            out.push_str(parts.join(GAP).trim_end());
            out.push('\n');
        }
    }
    out
}

/// Shrinks the widest column until the table fits.
fn fit(mut widths: Vec<usize>, max_width: Option<usize>) -> Vec<usize> {
    let Some(max_width) = max_width else { return widths };
    let gaps = GAP.len() * widths.len().saturating_sub(1);
    while widths.iter().sum::<usize>() + gaps > max_width {
        match widths.iter_mut().max() {
            Some(widest) if *widest > MIN_COLUMN_WIDTH => *widest -= 1,
            _ => break,
        }
    }
    widths
}

/// Wraps text to `width` characters, after a comma or a space if possible.
pub(crate) fn wrap(cell: &str, width: usize) -> Vec<String> {
    let mut rest: Vec<char> = cell.chars().collect();
    let mut lines = Vec::new();
    while rest.len() > width.max(1) {
        let end = rest[..width.max(1)]
            .iter()
            .rposition(|c| matches!(c, ' ' | ','))
            .map_or(width.max(1), |at| at + 1);
        lines.push(rest.drain(..end).collect::<String>().trim_end().to_owned());
    }
    lines.push(rest.into_iter().collect());
    lines
}

fn paint(text: &str, is_header: bool, colours: bool) -> String {
    let code = match text {
        _ if !colours || text.is_empty() => return text.to_owned(),
        _ if is_header => "1",
        "active" => "32",
        "unreachable" => "31",
        "left" => "2",
        _ => return text.to_owned(),
    };
    format!("\x1b[{code}m{text}\x1b[0m")
}

/// Formats a value for a cell, without JSON punctuation.
fn text(value: &Value) -> String {
    let joined = |parts: Vec<String>, separator: &str| {
        if parts.is_empty() { "-".to_owned() } else { parts.join(separator) }
    };
    match value {
        Value::String(text) => sanitize(text),
        Value::Array(items) if items.iter().any(Value::is_object) => {
            joined(items.iter().map(text).collect(), ", ")
        }
        Value::Array(items) => joined(items.iter().map(text).collect(), " "),
        Value::Object(fields) => joined(
            fields.iter().map(|(key, value)| format!("{}={}", sanitize(key), text(value))).collect(),
            " ",
        ),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

/// Replaces control characters, so that text from agents cannot inject terminal escape sequences or reverse a row.
fn sanitize(text: &str) -> String {
    escape_bidi(text).chars().map(|c| if c.is_control() { '\u{FFFD}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn plain(width: usize) -> Look {
        Look { width: Some(width), colours: false }
    }

    #[test]
    fn tables_wrap_to_the_terminal_width() {
        let nodes = json!([
            { "id": "piko-1-abcdefg", "status": "active", "links": ["piko-2-abcdefg", "piko-3-abcdefg"] },
            { "id": "piko-2-abcdefg", "status": "active", "links": [] },
        ]);
        assert_eq!(
            table(&nodes, plain(200)),
            "ID              STATUS  LINKS\n\
             piko-1-abcdefg  active  piko-2-abcdefg piko-3-abcdefg\n\
             piko-2-abcdefg  active  -\n"
        );
        assert_eq!(
            table(&nodes, plain(40)),
            "ID              STATUS  LINKS\n\
             piko-1-abcdefg  active  piko-2-abcdefg\n                        piko-3-abcdefg\n\
             piko-2-abcdefg  active  -\n"
        );
        for width in 30..120 {
            let drawn = table(&nodes, plain(width));
            assert!(drawn.lines().all(|line| line.chars().count() <= width), "{width}:\n{drawn}");
        }
    }

    #[test]
    fn cells_have_no_json_or_control_characters() {
        let agents = json!([{ "agent": "a\u{1b}[2J", "tunnels": [{ "addr": "1:1", "inflight": 0 }, { "addr": "2:2" }] }]);
        let drawn = table(&agents, Look { width: None, colours: false });
        assert_eq!(drawn, "AGENT  TUNNELS\na\u{FFFD}[2J  addr=1:1 inflight=0, addr=2:2\n");
    }

    #[test]
    fn colors_do_not_affect_widths() {
        let nodes = json!([{ "id": "n", "status": "unreachable", "x": 1 }]);
        let colored = table(&nodes, Look { width: None, colours: true });
        assert!(colored.contains("\x1b[31munreachable\x1b[0m  1"), "{colored:?}");
    }

    #[test]
    fn bidirectional_controls_are_escaped() {
        let drawn = table(&json!([{ "subject": "a\u{202e}b", "x": 1 }]), plain(80));
        assert_eq!(drawn, "SUBJECT   X\na\\u202eb  1\n");
    }
}
