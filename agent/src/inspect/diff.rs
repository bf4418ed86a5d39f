//! Comparison of two exchanges. JSON bodies are compared by value, other text by line.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

/// The limit on reported differences. Beyond it, the exchanges have too little in common for a list to help.
const MAX_DIFFERENCES: usize = 500;

/// Headers that differ in every request or response.
const IGNORED_HEADERS: [&str; 5] =
    ["date", "traceparent", "x-request-id", "sec-websocket-key", "sec-websocket-accept"];

/// One difference between two exchanges.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Difference {
    /// The location, such as `status`, `request header accept` or `response body .items[0].price`.
    what: String,
    /// The value in the first exchange, or `null` if it is absent.
    a: Option<String>,
    b: Option<String>,
}

/// Compares two exchanges in the JSON form of the inspector API, where secrets are already redacted.
pub(super) fn between(a: &Value, b: &Value) -> Vec<Difference> {
    let mut found = Vec::new();
    for name in ["method", "host", "path", "status", "error"] {
        push_if_different(&mut found, name, text(&a[name]), text(&b[name]));
    }
    for side in ["request", "response"] {
        let a = &a[side];
        let b = &b[side];
        let headers_a = headers(a);
        let headers_b = headers(b);
        for name in headers_a.keys().chain(headers_b.keys().filter(|name| !headers_a.contains_key(*name))) {
            let what = format!("{side} header {name}");
            push_if_different(&mut found, &what, headers_a.get(name).cloned(), headers_b.get(name).cloned());
        }
        diff_bodies(&mut found, &format!("{side} body"), a, b);
    }
    found.truncate(MAX_DIFFERENCES);
    found
}

fn push_if_different(found: &mut Vec<Difference>, what: &str, a: Option<String>, b: Option<String>) {
    if a != b {
        found.push(Difference { what: what.to_owned(), a, b });
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

/// Returns the headers and trailers of a message. Repeated values are joined with commas.
fn headers(message: &Value) -> BTreeMap<&str, String> {
    let mut headers = BTreeMap::<&str, String>::new();
    let rows = ["headers", "trailers"].into_iter().flat_map(|list| message[list].as_array()).flatten();
    for row in rows {
        let name = row[0].as_str().unwrap_or_default();
        let value = row[1].as_str().unwrap_or_default();
        if IGNORED_HEADERS.contains(&name) {
            continue;
        }
        let all = headers.entry(name).or_default();
        if !all.is_empty() {
            all.push_str(", ");
        }
        all.push_str(value);
    }
    headers
}

fn diff_bodies(found: &mut Vec<Difference>, what: &str, a: &Value, b: &Value) {
    let size = |message: &Value| match (&message["size"], &message["kept"]) {
        (Value::Null, _) => None,
        (size, kept) if message["cut"] == true => Some(format!("{kept} of {size} bytes captured")),
        (size, _) => Some(format!("{size} bytes")),
    };
    if a["cut"] == true || b["cut"] == true {
        // The uncaptured remainder may differ.
        let what = format!("{what}, compared up to the captured length");
        found.push(Difference { what, a: size(a), b: size(b) });
    }
    let (Some(text_a), Some(text_b)) = (a["text"].as_str(), b["text"].as_str()) else {
        if a["base64"] != b["base64"] || a["text"] != b["text"] {
            found.push(Difference { what: what.to_owned(), a: size(a), b: size(b) });
        }
        return;
    };
    match (serde_json::from_str::<Value>(text_a), serde_json::from_str::<Value>(text_b)) {
        // Parsing rounds long numbers. If nothing else differs, compare the text instead.
        (Ok(a), Ok(b)) if a != b || long_numbers(text_a) == long_numbers(text_b) => {
            diff_json(found, what.to_owned() + " ", Some(&a), Some(&b));
        }
        _ => lines(found, what, text_a, text_b),
    }
}

fn long_numbers(text: &str) -> Vec<&str> {
    let numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let mut long: Vec<_> = numbers.filter(|number| number.len() > 15).collect();
    long.sort_unstable();
    long
}

/// Recurses while both values have the same shape. `what` ends with the current path.
fn diff_json(found: &mut Vec<Difference>, what: String, a: Option<&Value>, b: Option<&Value>) {
    if a == b || found.len() >= MAX_DIFFERENCES {
        return;
    }
    match (a, b) {
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            for key in a.keys().chain(b.keys().filter(|key| !a.contains_key(*key))) {
                diff_json(found, format!("{what}.{key}"), a.get(key), b.get(key));
            }
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) => {
            for at in 0..a.len().max(b.len()) {
                diff_json(found, format!("{what}[{at}]"), a.get(at), b.get(at));
            }
        }
        _ => {
            // Values are rendered as JSON, to distinguish 1 from "1".
            let json = |value: Option<&Value>| value.map(Value::to_string);
            found.push(Difference { what: what.trim_end().to_owned(), a: json(a), b: json(b) });
        }
    }
}

/// Reports the lines between the common prefix and the common suffix.
fn lines(found: &mut Vec<Difference>, what: &str, a: &str, b: &str) {
    // `str::lines` would hide differences in CRLF and in the final newline.
    let a: Vec<&str> = a.split('\n').collect();
    let b: Vec<&str> = b.split('\n').collect();
    let first = a.iter().zip(&b).take_while(|(a, b)| a == b).count();
    let a = &a[first..];
    let b = &b[first..];
    let last = a.iter().rev().zip(b.iter().rev()).take_while(|(a, b)| a == b).count();
    let between = |lines: &[&str]| {
        let lines = &lines[..lines.len() - last];
        (!lines.is_empty()).then(|| lines.join("\n"))
    };
    push_if_different(found, &format!("{what} from line {}", first + 1), between(a), between(b));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn exchange(status: u16, header: &str, body: &str) -> Value {
        json!({
            "method": "POST", "path": "/orders", "status": status, "duration_ms": 7,
            "request": { "headers": [["x-a", header], ["x-a", "same"]], "text": body, "size": body.len() },
            "response": { "headers": [], "base64": "AA==", "size": 1 },
        })
    }

    fn rendered(a: &Value, b: &Value) -> Vec<String> {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
        between(a, b)
            .into_iter()
            .map(|one| format!("{}: {} | {}", one.what, or_dash(one.a), or_dash(one.b)))
            .collect()
    }

    #[test]
    fn json_is_compared_by_value() {
        let a = exchange(200, "1", r#"{"id": 1, "items": [{"price": 5}, 2], "old": null}"#);
        let b = exchange(502, "2", r#"{"items":[{"price":"5"}],"id":1,"new":{}}"#);
        assert_eq!(
            rendered(&a, &b),
            [
                "status: 200 | 502",
                "request header x-a: 1, same | 2, same",
                "request body .items[0].price: 5 | \"5\"",
                "request body .items[1]: 2 | -",
                "request body .old: null | -",
                "request body .new: - | {}",
            ]
        );
        assert_eq!(rendered(&a, &a), [""; 0]);
    }

    #[test]
    fn per_request_headers_are_ignored() {
        let mut a = exchange(200, "1", "");
        let mut b = exchange(200, "1", "");
        a["request"]["headers"] = json!([["x-request-id", "1"], ["date", "today"]]);
        b["request"]["headers"] = json!([["x-request-id", "2"]]);
        assert_eq!(rendered(&a, &b), [""; 0]);
    }

    /// Both numbers round to the same `f64`.
    #[test]
    fn long_numbers_are_compared_exactly() {
        let one = |body: &str| exchange(200, "1", body);
        let a = "{\"a\": 123456789012345678901}";
        let b = "{\"a\": 123456789012345678902}";
        assert_eq!(rendered(&one(a), &one(b)), [format!("request body from line 1: {a} | {b}")]);
        assert_eq!(rendered(&one(a), &one("{\"a\":123456789012345678901}")), [""; 0]);
    }

    #[test]
    fn text_is_compared_by_line_and_binary_by_equality() {
        let a = exchange(200, "1", "one\ntwo\nend");
        let mut b = exchange(200, "1", "one\n2\n3\nend");
        b["response"] = json!({ "headers": [], "base64": "AAA=", "size": 2 });
        assert_eq!(
            rendered(&a, &b),
            ["request body from line 2: two | 2\n3", "response body: 1 bytes | 2 bytes"]
        );
        let no_response = json!({ "method": "POST", "path": "/orders", "request": a["request"] });
        assert_eq!(rendered(&a, &no_response), ["status: 200 | -", "response body: 1 bytes | -"]);
    }

    #[test]
    fn truncated_bodies_are_never_reported_as_equal() {
        let truncated = |size: u64| {
            let mut one = exchange(200, "1", "begin");
            one["request"]["size"] = size.into();
            one["request"]["kept"] = 5.into();
            one["request"]["cut"] = (size > 5).into();
            one
        };
        let kept = "request body, compared up to the captured length";
        assert_eq!(
            rendered(&truncated(70), &truncated(178)),
            [format!("{kept}: 5 of 70 bytes captured | 5 of 178 bytes captured")]
        );
        assert_eq!(
            rendered(&truncated(5), &truncated(9)),
            [format!("{kept}: 5 bytes | 5 of 9 bytes captured")]
        );
        assert_eq!(rendered(&truncated(9), &truncated(9)).len(), 1, "the rest may differ");
        assert_eq!(rendered(&exchange(1, "", "a\r\nb"), &exchange(1, "", "a\nb")).len(), 1);
        assert_eq!(rendered(&exchange(1, "", "a\n"), &exchange(1, "", "a")).len(), 1);
    }

    #[test]
    fn the_number_of_differences_is_limited() {
        let numbers = |from: usize| json!((from..from + 9000).collect::<Vec<_>>()).to_string();
        assert_eq!(
            between(&exchange(1, "", &numbers(0)), &exchange(1, "", &numbers(1))).len(),
            MAX_DIFFERENCES
        );
    }
}
