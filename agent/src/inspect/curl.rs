//! Export of an exchange as a curl command. The command reproduces the request, except for secrets, the rest of a
//! truncated body, and data sent after an upgrade.

use std::sync::atomic::Ordering::Relaxed;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode, header};
use piko_wire::headers;

use super::view;
use crate::recording::exchange::CapturedExchange;
use crate::recording::redact::Secrets;

/// Headers added by proxies. They are omitted because the new request gets its own.
const PROXY_HEADERS: [&str; 6] =
    ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "x-request-id", "forwarded", "via"];

pub(super) fn command(exchange: &CapturedExchange, secrets: &Secrets) -> String {
    if exchange.status() == Some(StatusCode::SWITCHING_PROTOCOLS) {
        return with_body(exchange, secrets, Vec::new());
    }
    let body = exchange.up.kept.lock().clone();
    let kept = body.len();
    let size = exchange.up.size.load(Relaxed);
    let command = with_body(exchange, secrets, body);
    match exchange.up.truncated.load(Relaxed) {
        true if exchange.up.is_incomplete() => {
            format!("echo 'body incomplete: sending {kept} bytes' >&2; {command}")
        }
        true => format!("echo 'body truncated: sending {kept} of {size} bytes' >&2; {command}"),
        false => command,
    }
}

fn with_body(exchange: &CapturedExchange, secrets: &Secrets, body: Vec<u8>) -> String {
    let request_head = &exchange.request_head;
    // Send the URL verbatim: no `[a-z]` globbing and no removal of `/../`.
    let mut args = vec!["curl --globoff --path-as-is".to_owned()];
    match request_head.method {
        // With a body, curl would make it a POST.
        Method::GET if body.is_empty() => {}
        // curl rejects `--head` with a body.
        Method::HEAD if body.is_empty() => args.push("--head".into()),
        _ => args.push(format!("-X {}", quoted(request_head.method.as_str()))),
    }
    args.push(quoted(view::url(exchange, secrets)));
    if !host_selects_endpoint(&request_head.host, &exchange.endpoint) {
        // The client named the endpoint in a header, which nodes do not forward.
        args.push(format!("-H {}", quoted(format!("{}: {}", headers::ENDPOINT, exchange.endpoint))));
    }
    if let Some(protocol) = &request_head.upgrade {
        // `Connection` and `Upgrade` are hop-by-hop, so they are not among the recorded headers.
        let protocol = quoted([b"upgrade: ", protocol.as_bytes()].concat());
        args.push(format!("--http1.1 --no-buffer -H 'connection: upgrade' -H {protocol}"));
    }
    for (name, value) in &request_head.headers {
        let name = name.as_str();
        if name == header::ACCEPT_ENCODING.as_str() {
            // curl may not support the client's encodings. `--compressed` requests only those it can decode.
            args.push("--compressed".into());
        } else if name != header::HOST.as_str() && !PROXY_HEADERS.contains(&name) {
            // curl drops a header with nothing after the colon; `name;` sends an empty one.
            let value = secrets.field_bytes(name, value);
            let separator: &[u8] = if value.is_empty() { b";" } else { b": " };
            args.push(format!("-H {}", quoted([name.as_bytes(), separator, &value].concat())));
        }
    }
    if body.is_empty() {
        return args.join(" ");
    }
    if !request_head.headers.contains_key(header::CONTENT_TYPE) {
        // Otherwise curl would add a form content type.
        args.push("-H 'content-type:'".into());
    }
    match printable(&body) {
        // `--data-binary` would treat a leading `@` as a file name.
        Some(text) => format!("{} --data-raw {}", args.join(" "), quoted(text)),
        // An argument cannot hold NUL, and `$(…)` drops trailing newlines.
        None => format!("echo {} | base64 -d | {} --data-binary @-", STANDARD.encode(body), args.join(" ")),
    }
}

/// Whether the host alone routes to the endpoint. A wildcard endpoint is only reachable by host.
fn host_selects_endpoint(host: &str, endpoint: &str) -> bool {
    let start = host.get(..endpoint.len()).filter(|start| start.eq_ignore_ascii_case(endpoint));
    endpoint.starts_with('*') || start.is_some() && host[endpoint.len()..].starts_with('.')
}

/// Returns the bytes as text, if they are safe to paste. A terminal acts on control characters even inside quotes
/// (Ctrl-C ends the quote, Tab completes), and bidirectional controls make a command read differently from what it
/// does.
fn printable(bytes: &[u8]) -> Option<&str> {
    let is_unsafe = |c: char| c != '\n' && piko_units::text::is_control(c);
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_unsafe))
}

/// Returns one shell word, in printable characters, that expands to exactly these bytes.
fn quoted(bytes: impl AsRef<[u8]>) -> String {
    if let Some(text) = printable(bytes.as_ref()) {
        // Backslashes go outside the quotes too: inside, fish treats them as escapes.
        let parts: Vec<_> = text.split('\\').map(|part| part.replace('\'', r"'\''")).collect();
        return format!("'{}'", parts.join(r"'\\'"));
    }
    let escaped = bytes.as_ref().iter().enumerate().map(|(i, &byte)| {
        // printf treats a leading dash as an option.
        match byte.is_ascii_alphanumeric() || b" :;,./=?&_".contains(&byte) || byte == b'-' && i > 0 {
            true => char::from(byte).to_string(),
            false => format!("\\{byte:03o}"),
        }
    });
    format!("\"$(printf '{}')\"", escaped.collect::<String>())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::process::Command;
    use std::sync::Arc;

    use http::HeaderMap;
    use piko_service::client::body::BodyTap as _;
    use piko_service::relay::Direction;
    use piko_units::ByteSize;

    use super::*;
    use crate::config::InspectConfig;
    use crate::recording::capture::RecordedRequest;
    use crate::recording::exchange::RequestHead;
    use crate::recording::ring::Ring;

    fn command_of(method: Method, path: &str, pairs: &[(&str, &str)], body: &[u8]) -> String {
        command_for("a.example", method, path, pairs, body)
    }

    fn command_for(host: &str, method: Method, path: &str, pairs: &[(&str, &str)], body: &[u8]) -> String {
        let config = InspectConfig { max_body: ByteSize(40), ..InspectConfig::default() };
        let ring = Arc::new(Ring::new(&config));
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(http::HeaderName::try_from(*name).unwrap(), value.parse().unwrap());
        }
        let path = path.parse().unwrap();
        let request_head = RequestHead { method, path, host: host.into(), headers, upgrade: None };
        let recorded = RecordedRequest::begin(&ring, "a", request_head, None).unwrap();
        recorded.tap(Direction::Up).on_data(body);
        command(&ring.one(1).unwrap(), &ring.secrets)
    }

    /// Returns the arguments that a real shell passes to `curl`, which is replaced by a function that prints them.
    fn args(command: &str) -> Vec<String> {
        let script = format!("curl() {{ printf '%s\\0' \"$@\"; }}; {command}");
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.split_terminator('\0').map(str::to_owned).collect()
    }

    #[test]
    fn nothing_in_a_request_escapes_the_quotes() {
        for evil in ["'; touch /tmp/x; '", "$(id)", "`id`", "\\", "a\nb", "!!", "@/etc/passwd", "''"] {
            let args = args(&command_of(Method::POST, "/a?b=[1]", &[("x-a", "it's")], evil.as_bytes()));
            assert_eq!(args.last().unwrap(), evil);
            assert!(
                args.contains(&"x-a: it's".to_owned())
                    && args.contains(&"http://a.example/a?b=[1]".to_owned())
            );
        }
    }

    /// Without the header, the command would fail with `missing_endpoint`.
    #[test]
    fn adds_endpoint_header_if_host_does_not_select_it() {
        for (host, endpoint, named) in [
            ("localhost:8000", "shop", false),
            ("shopping.example", "shop", false),
            ("shop", "shop", false),
            ("\u{fc}\u{fc}.example", "sho", false),
            ("SHOP.example:8000", "shop", true),
            ("bucket.s3.example", "bucket.s3", true),
            ("a.s3.example", "*.s3", true),
        ] {
            assert_eq!(host_selects_endpoint(host, endpoint), named, "{host} {endpoint}");
        }
        let command = command_for("localhost:8000", Method::GET, "/", &[], b"");
        assert!(args(&command).contains(&"x-piko-endpoint: a".to_owned()), "{command}");
    }

    #[test]
    fn command_reproduces_the_request() {
        let https = [("x-forwarded-proto", "https"), ("authorization", "Basic abc"), ("x-empty", "")];
        let got = command_of(Method::GET, "/", &https, b"");
        assert_eq!(
            got,
            "curl --globoff --path-as-is 'https://a.example/' -H 'authorization: Basic ********' -H 'x-empty;'"
        );
        assert!(command_of(Method::HEAD, "/", &[], b"").contains(" --head "));
        let bytes = command_of(Method::PUT, "/", &[], b"\xff\0");
        assert!(
            bytes.starts_with("echo /wA= | base64 -d | curl ") && bytes.ends_with("--data-binary @-"),
            "{bytes}"
        );
    }

    /// Browsers accept encodings that curl cannot decode, which would print binary data to the terminal.
    #[test]
    fn accept_encoding_becomes_compressed_flag() {
        let got = command_of(Method::GET, "/", &[("accept-encoding", "gzip, br, zstd")], b"");
        assert_eq!(got, "curl --globoff --path-as-is 'http://a.example/' --compressed");
    }

    /// The client's frames must not become the request body.
    #[test]
    fn websocket_command_omits_frames() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let path = "/".parse().unwrap();
        let host = "a.example".into();
        let upgrade = Some("websocket".parse().unwrap());
        let request_head =
            RequestHead { method: Method::GET, path, host, headers: HeaderMap::new(), upgrade };
        let recorded = RecordedRequest::begin(&ring, "a", request_head, None).unwrap();
        recorded.tap(Direction::Up).on_data(b"\x81\x80\0\0\0\0");
        recorded.response_head(StatusCode::SWITCHING_PROTOCOLS, &HeaderMap::new());
        let command = command(&ring.one(1).unwrap(), &ring.secrets);
        assert!(command.starts_with("curl ") && command.ends_with("-H 'upgrade: websocket'"), "{command}");
        assert!(!command.contains("content-type") && !command.contains("-X"), "{command}");
    }

    /// curl would turn a GET with a body, as Elasticsearch uses, into a POST.
    #[test]
    fn a_body_does_not_change_the_method() {
        for method in [Method::GET, Method::HEAD, Method::POST] {
            let args = args(&command_of(method.clone(), "/", &[], b"{}"));
            assert!(args.windows(2).any(|pair| pair == ["-X", method.as_str()]), "{args:?}");
            assert!(!args.contains(&"--head".to_owned()), "{args:?}");
        }
    }

    #[test]
    fn command_warns_about_a_truncated_body() {
        for body in [[b'a'; 50], [0; 50]] {
            let command = command_of(Method::POST, "/", &[], &body);
            assert!(command.starts_with("echo 'body truncated: sending 40 of 50 bytes' >&2; "), "{command}");
            args(&command);
        }
    }

    #[test]
    fn a_command_has_no_control_characters_and_sends_the_same_bytes() {
        let run = |command: &str| {
            assert!(command.bytes().all(|byte| matches!(byte, b' '..=b'~')), "{command:?}");
            let script = format!("curl() {{ printf '%s\\n' \"$@\"; cat; }}; {command}");
            Command::new("sh").args(["-c", &script]).output().unwrap().stdout
        };
        for body in ["a\x03\ntouch x #\n", "\x1b[201~", "a\tb", "a\r\n", "\x7f", "\u{9b}", "\u{202e}"] {
            assert!(
                run(&command_of(Method::POST, "/", &[], body.as_bytes()))
                    .ends_with(format!("@-\n{body}").as_bytes())
            );
        }
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let headers = [("-x", &b"caf\xe9\t'%s\\n$(id)!"[..]), ("referer", b"/\xe9?token=\xe9")];
        let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.try_into().unwrap()));
        let path = "/\u{9b}1".parse().unwrap();
        let host = "a.example".into();
        let upgrade = Some("a\tb".parse().unwrap());
        let request_head =
            RequestHead { method: Method::GET, path, host, headers: HeaderMap::from_iter(headers), upgrade };
        let _seen = RecordedRequest::begin(&ring, "a", request_head, None).unwrap();
        let output = run(&command(&ring.one(1).unwrap(), &ring.secrets));
        let args: Vec<_> = output.split(|byte| *byte == b'\n').collect();
        for expected in [
            &b"http://a.example/\xc2\x9b1"[..],
            b"upgrade: a\tb",
            b"-x: caf\xe9\t'%s\\n$(id)!",
            b"referer: /\xe9?token=********",
        ] {
            assert!(args.contains(&expected), "{}", output.escape_ascii());
        }
    }

    #[test]
    fn backslashes_stay_outside_quotes() {
        assert_eq!(quoted(r"a\'b"), r"'a'\\''\''b'");
    }
}
