//! Table columns of `piko top`, most important first. A narrow terminal shows only those that fit.

use piko_units::text::escape_bidi;
use serde_json::Value;

/// A table column. ratatui strips control characters from its text.
pub(super) struct Column {
    pub(super) title: &'static str,
    /// Width in characters. The first column also gets any remaining space.
    width: u16,
    /// Whether the column widens to its longest text, at the cost of the columns after it.
    grows: bool,
    text: fn(&Value) -> String,
    /// Whether to highlight the cell as a problem.
    pub(super) bad: fn(&Value) -> bool,
}

const fn column(title: &'static str, width: u16, text: fn(&Value) -> String) -> Column {
    Column { title, width, grows: false, text, bad: |_| false }
}

const fn highlighted(
    title: &'static str,
    width: u16,
    text: fn(&Value) -> String,
    bad: fn(&Value) -> bool,
) -> Column {
    Column { title, width, grows: false, text, bad }
}

pub(super) const ENDPOINTS: &[Column] = &[
    column("ENDPOINT", 14, |item| display(&item["endpoint"])),
    column("REQ/S", 6, |item| rate(&item["per_s"])),
    highlighted("FAIL/S", 6, |item| rate(&item["failed_per_s"]), |item| number(&item["failed_per_s"]) > 0.0),
    column("LATENCY", 8, latency),
    highlighted("UPS", 7, upstreams, |item| item["upstreams"] == 0),
    highlighted("EJECTED", 7, ejected, |item| item["aside"] != 0),
    Column { grows: true, ..column("URL", 20, url) },
    column("ACTIVE", 6, |item| display(&item["in_flight"])),
    column("NODES", 16, |item| list(&item["nodes"])),
];

pub(super) const NODES: &[Column] = &[
    column("NODE", 14, |item| display(&item["id"])),
    highlighted("PHASE", 11, phase, |item| item["phase"] != "serving"),
    column("REQ/S", 6, |item| rate(&item["per_s"])),
    column("TUNNELS", 7, |item| display(&item["tunnels"])),
    column("LINKS", 5, |item| item["links"].as_array().map_or(0, Vec::len).to_string()),
    column("ACTIVE", 6, |item| display(&item["requests"])),
    column("VERSION", 8, |item| display(&item["version"])),
];

pub(super) const TUNNELS: &[Column] = &[
    column("AGENT", 14, |item| display(&item["agent"])),
    column("ID", 5, |item| display(&item["id"])),
    column("RTT", 8, |item| millis(item["rtt_ms"].as_f64())),
    column("ACTIVE", 6, |item| display(&item["inflight"])),
    column("ENDPOINTS", 20, |item| list(&item["endpoints"])),
    column("NODE", 16, |item| display(&item["node"])),
];

pub(super) const PLUGINS: &[Column] = &[
    column("PLUGIN", 14, |item| display(&item["name"])),
    highlighted("STATE", 7, |item| display(&item["state"]), |item| item["state"] != "active"),
    column("CALLS", 9, |item| display(&item["calls"])),
    highlighted("ERRORS", 7, |item| errors(item).to_string(), |item| errors(item) > 0),
    column("DENIALS", 8, |item| display(&item["denials"])),
    column("NODE", 16, |item| display(&item["node"])),
];

/// The leading columns that fit in `room` characters with one space between them, and their widths. A column that is
/// empty in all `rows` is left out.
pub(super) fn fitting(columns: &'static [Column], rows: &[Value], room: u16) -> Vec<(&'static Column, u16)> {
    let mut fitted = Vec::new();
    let mut left = room;
    for column in columns {
        let longest = rows.iter().map(|row| (column.text)(row).chars().count()).max().unwrap_or(0);
        if longest == 0 {
            continue;
        }
        if column.width > left && !fitted.is_empty() {
            break;
        }
        let mut width = column.width;
        if column.grows {
            width = width.max(u16::try_from(longest).unwrap_or(u16::MAX).min(left));
        }
        fitted.push((column, width));
        left = left.saturating_sub(width).saturating_sub(1);
    }
    fitted
}

impl Column {
    /// The text of a cell. A URL that is too long ends in an ellipsis, so that nobody copies half of it.
    pub(super) fn cell(&self, item: &Value, width: u16) -> String {
        let text = (self.text)(item);
        let width = usize::from(width);
        if self.grows && text.chars().count() > width {
            return text.chars().take(width.saturating_sub(1)).chain(['…']).collect();
        }
        text
    }
}

/// Formats a JSON value for display.
pub(super) fn display(value: &Value) -> String {
    match value {
        Value::String(text) => escape_bidi(text).into_owned(),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

pub(super) fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(0.0)
}

/// Formats a rate.
pub(super) fn rate(value: &Value) -> String {
    match number(value) {
        0.0 => "0".to_owned(),
        few if few < 0.1 => "<0.1".to_owned(),
        few if few < 10.0 => format!("{few:.1}"),
        many => format!("{many:.0}"),
    }
}

fn millis(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(few) if few < 10.0 => format!("{few:.1} ms"),
        Some(many) if many < 10_000.0 => format!("{many:.0} ms"),
        Some(long) => format!("{:.0} s", long / 1000.0),
    }
}

/// Formats an endpoint's mean request latency.
fn latency(endpoint: &Value) -> String {
    let per_s = number(&endpoint["per_s"]);
    millis((per_s > 0.0).then(|| 1000.0 * number(&endpoint["busy"]) / per_s))
}

fn upstreams(endpoint: &Value) -> String {
    if endpoint["upstreams"] == 0 { "offline".to_owned() } else { display(&endpoint["upstreams"]) }
}

fn ejected(endpoint: &Value) -> String {
    if endpoint["aside"] == 0 { String::new() } else { display(&endpoint["aside"]) }
}

/// The endpoint's URL, or else its public port or TLS server name.
fn url(endpoint: &Value) -> String {
    let url = endpoint["url"].as_str().or(endpoint["address"].as_str());
    escape_bidi(url.unwrap_or_default()).into_owned()
}

fn phase(node: &Value) -> String {
    let silent = node["phase"].is_null();
    match node["status"].as_str() {
        Some("active") if silent => "no response".to_owned(),
        Some(away) if away != "active" => away.to_owned(),
        _ => display(&node["phase"]),
    }
}

fn list(value: &Value) -> String {
    let items: Vec<_> = value.as_array().into_iter().flatten().map(display).collect();
    items.join(" ")
}

fn errors(plugin: &Value) -> u64 {
    plugin["errors"].as_object().into_iter().flat_map(|all| all.values()).filter_map(Value::as_u64).sum()
}
