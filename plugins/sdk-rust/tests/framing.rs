//! Transforms by line and by server-sent event.

use piko_plugin_sdk::{Chunk, Request, ResponseHead, Result, body, mock};

trait Transform: FnMut(&Request, Chunk) -> Result<Vec<u8>> + 'static {}
impl<T: FnMut(&Request, Chunk) -> Result<Vec<u8>> + 'static> Transform for T {}

fn run(transform: impl Transform, chunks: &[&[u8]]) -> Result<Vec<Vec<u8>>> {
    ResponseHead::new(200).transform_body(transform)?;
    mock::transform(&Request::get("/"), chunks)
}

/// Tries every division into three chunks, including empty ones.
#[track_caller]
fn assert_transforms<T: Transform>(new: impl Fn() -> T, input: &str, expected: &str) {
    let bytes = input.as_bytes();
    for a in 0..=bytes.len() {
        for b in a..=bytes.len() {
            let output = run(new(), &[&bytes[..a], &bytes[a..b], &bytes[b..]]).unwrap().concat();
            assert_eq!(String::from_utf8(output).unwrap(), expected, "{input:?} split at {a} and {b}");
        }
    }
}

fn bracket_lines() -> impl Transform {
    body::lines(|_, line| Ok(format!("[{}]", String::from_utf8(line)?).into()))
}

fn describe_events() -> impl Transform {
    body::events(|_, event| {
        Ok(format!("[{}|{}]", event.field("id").unwrap_or("-"), event.data().unwrap_or("-".into())).into())
    })
}

#[test]
fn lines_are_whole() {
    assert_transforms(bracket_lines, "é\n\nb\r\nc\rd", "[é\n][\n][b\r\n][c\rd]");
    assert_transforms(bracket_lines, "a\n", "[a\n]");
    assert_transforms(bracket_lines, "", "");
}

#[test]
fn events_are_whole_with_every_line_ending() {
    let input = "\u{feff}data: é\nid: 1\ndata\ndata:  b:c\nid:2\n\n: ping\ndatas: x\n\n\ndata:last";
    for ending in ["\n", "\r\n", "\r"] {
        assert_transforms(describe_events, &input.replace('\n', ending), "[2|é\n\n b:c][-|-]\n[-|last]");
    }
    assert_transforms(describe_events, "data:a\r\n\ndata:b\n\r", "[-|a][-|b]");
}

#[test]
fn an_event_that_ends_in_cr_is_not_delayed() {
    assert_eq!(run(describe_events(), &[b"data:a\r\r", b""]).unwrap()[0], b"[-|a]");
}

#[test]
fn data_cannot_inject_fields_or_complete_an_event() {
    let new = || {
        body::events(|_, mut event| {
            event.set_data("a\r\n\rid: 9");
            Ok(event.into())
        })
    };
    let data = "data: a\ndata: \ndata: id: 9\n";
    assert_transforms(new, ":c\ndata:x\nid:1\ndata:y\n\ndata:z", &format!(":c\nid:1\n{data}\n{data}"));
}

#[test]
fn finish_discards_the_rest_of_the_chunk() {
    let last = |bytes: Vec<u8>| Ok(body::finish().map(|()| bytes)?);
    assert_transforms(|| body::lines(move |_, line| last(line)), "a\nb\nc", "a\n");
    assert_transforms(|| body::events(move |_, event| last(event.into())), ":a\n\n:b\n\n:c", ":a\n\n");
}

#[test]
fn held_bytes_are_bounded() {
    let mut chunk = vec![b'a'; 64 << 10];
    let error = run(bracket_lines(), &[&chunk[..]; 17]).unwrap_err();
    assert!(error.to_string().starts_with("a line exceeds 1 MiB"));
    chunk[1] = b'\n';
    assert!(run(bracket_lines(), &[&chunk[..]; 17]).is_ok());
    let error = run(describe_events(), &[&chunk[..]; 17]).unwrap_err();
    assert!(error.to_string().starts_with("a server-sent event exceeds 1 MiB"));
}
