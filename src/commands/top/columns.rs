//! Table columns of `piko top`, most important first. A narrow terminal shows only those that fit.

use serde_json::Value;

/// A table column. ratatui strips control characters from its text.
pub(super) struct Column {
    pub(super) title: &'static str,
    /// Width in characters. The first column also gets any remaining space.
    pub(super) width: u16,
    pub(super) text: fn(&Value) -> String,
    /// Whether to highlight the cell as a problem.
    pub(super) bad: fn(&Value) -> bool,
}

const fn column(title: &'static str, width: u16, text: fn(&Value) -> String) -> Column {
    Column { title, width, text, bad: |_| false }
}

const fn highlighted(
    title: &'static str,
    width: u16,
    text: fn(&Value) -> String,
    bad: fn(&Value) -> bool,
) -> Column {
    Column { title, width, text, bad }
}

pub(super) const ENDPOINTS: &[Column] = &[
    column("ENDPOINT", 14, |item| display(&item["endpoint"])),
    column("REQ/S", 6, |item| rate(&item["per_s"])),
    highlighted("FAIL/S", 6, |item| rate(&item["failed_per_s"]), |item| number(&item["failed_per_s"]) > 0.0),
    column("LATENCY", 8, latency),
    highlighted("UPS", 4, |item| display(&item["upstreams"]), |item| item["upstreams"] == 0),
    highlighted("EJECTED", 7, |item| display(&item["aside"]), |item| item["aside"] != 0),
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

/// The leading columns that fit in `room` characters, with one space between them.
pub(super) fn fitting(columns: &'static [Column], room: u16) -> &'static [Column] {
    let mut left = room;
    let fits = columns.iter().take_while(|column| match left.checked_sub(column.width) {
        Some(rest) => {
            left = rest.saturating_sub(1);
            true
        }
        None => false,
    });
    &columns[..fits.count().max(1)]
}

/// Formats a JSON value for display.
pub(super) fn display(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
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
