//! The template with which frp repeats a proxy for a range of ports.
//!
//! ```text
//! {{- range $_, $v := parseNumberRangePair "6000-6002" "7000-7002" }}
//! [[proxies]]
//! name = "tcp-{{ $v.First }}"
//! localPort = {{ $v.First }}
//! remotePort = {{ $v.Second }}
//! {{- end }}
//! ```

use piko_config::limits::MAX_BYTES;

use crate::frp_ini::port_pairs;

/// A loop's variable, with the values that its body takes in turn.
struct Range<'a> {
    variable: &'a str,
    ports: Vec<(u16, Option<u16>)>,
}

/// How often the body of a loop is written.
#[derive(Clone, Copy)]
pub(crate) enum Repeat {
    /// The lines keep their numbers, for errors.
    Once,
    ForEachPort,
}

/// Renders the loops over `parseNumberRange` and `parseNumberRangePair`. Any other template stays as it is. Returns `None`
/// if the result exceeds the size limit of a file.
pub(crate) fn expand(text: &str, repeat: Repeat) -> Option<String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, action, after)) = next_action(rest) {
        let Some((range, (body, after))) = parse_range(action).zip(split_at_end(after)) else {
            out.push_str(&rest[..rest.len() - after.len()]);
            rest = after;
            continue;
        };
        out.push_str(before);
        let count = match repeat {
            Repeat::Once => 1,
            Repeat::ForEachPort => range.ports.len(),
        };
        for ports in range.ports.iter().take(count) {
            render(body, range.variable, *ports, &mut out);
            if out.len() > MAX_BYTES {
                return None;
            }
        }
        rest = after;
    }
    Some(out + rest)
}

/// Splits the text around its first action, which is returned without braces and trim markers.
fn next_action(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("{{")?;
    let (action, after) = rest.split_once("}}")?;
    Some((before, action.trim_matches(['-', ' ']), after))
}

fn parse_range(action: &str) -> Option<Range<'_>> {
    let (variables, call) = action.strip_prefix("range ")?.split_once(":=")?;
    let variable = variables.rsplit(',').next()?.trim();
    let ports = match Vec::from_iter(call.split('"').map(str::trim))[..] {
        ["parseNumberRangePair", first, "", second, ""] => port_pairs(first, Some(second))?,
        ["parseNumberRange", first, ""] => port_pairs(first, None)?,
        _ => return None,
    };
    Some(Range { variable, ports })
}

/// The body of a loop and the text after it. Returns `None` if the body has a condition or a loop of its own.
fn split_at_end(text: &str) -> Option<(&str, &str)> {
    let mut rest = text;
    loop {
        let (before, action, after) = next_action(rest)?;
        match action.split(' ').next()? {
            "end" => return Some((&text[..text.len() - rest.len() + before.len()], after)),
            "range" | "if" | "with" | "else" => return None,
            _ => rest = after,
        }
    }
}

fn render(body: &str, variable: &str, (first, second): (u16, Option<u16>), out: &mut String) {
    let mut rest = body;
    while let Some((before, action, after)) = next_action(rest) {
        match (action.strip_prefix(variable), second) {
            (Some(""), None) | (Some(".First"), Some(_)) => *out += &format!("{before}{first}"),
            (Some(".Second"), Some(second)) => *out += &format!("{before}{second}"),
            _ => out.push_str(&rest[..rest.len() - after.len()]),
        }
        rest = after;
    }
    out.push_str(rest);
}
