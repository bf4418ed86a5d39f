//! Codings, ranges, lengths and validators of edited bodies, between curl and NGINX.

use piko_test_support::nginx::NginxProcess;
use piko_test_support::program::agent;
use piko_test_support::{free_addr, installed, require};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::streams::Streams;
use crate::piko;
use crate::plugins::probe::read_until;

/// Returns the lowercased head and the decoded body.
async fn curl(s: &Streams, path: &str, args: &[&str]) -> (String, String) {
    let mut curl = Command::new(installed("curl"));
    curl.args(["-sSi", "--compressed", "--noproxy", "*", "-Hhost: site.test", "-Haccept-encoding: gzip"]);
    let output = curl.args(args).arg(format!("http://{}{path}", s.node.proxy)).output().await.unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    let (head, body) = str::from_utf8(&output.stdout).unwrap().split_once("\r\n\r\n").unwrap();
    (head.to_lowercase(), body.to_owned())
}

#[tokio::test]
async fn edits_and_compression_work_in_front_of_nginx() {
    require!("curl", "nginx");
    let dir = tempfile::tempdir().unwrap();
    let addr = free_addr();
    let text = "a secret line\n".repeat(4000);
    for name in ["gzip", "plain"] {
        std::fs::write(dir.path().join(name), &text).unwrap();
    }
    let gzip = "location /gzip { gzip on; gzip_proxied any; gzip_types *; }";
    let conf =
        format!("events {{}} http {{ server {{ listen {addr}; root {}; {gzip} }} }}", dir.path().display());
    let _nginx = NginxProcess::start(conf, addr).await;
    let s =
        Streams::start(&[("a", json!({}))], json!({"proxy": {"endpoints": {"site": {"compress": true}}}}))
            .await;
    let _agent = agent(piko(), s.node.upstream, &format!("site/{addr}"), &[]);
    s.node.upstreams(3).await;
    for path in ["/gzip", "/plain"] {
        let (head, body) = curl(&s, path, &["-Hx-a-response: upper"]).await;
        assert!(
            body == text.to_uppercase() && head.contains("content-encoding: gzip") && !head.contains("etag"),
            "{head}"
        );
        let (head, body) = curl(&s, path, &["-Hx-a-response: upper", "-r2-5"]).await;
        assert!(body == text.to_uppercase() && head.starts_with("http/1.1 200"), "{head}");
        let (head, body) = curl(&s, path, &["-Hx-a-response: read"]).await;
        assert!(body == text && head.contains("x-body: 56000 false"), "{head}");
        assert_eq!(curl(&s, path, &["-Hx-a-response: read new"]).await.1, "new");
        // Neither a coding nor a range gets around a plugin that selects by them.
        for range in ["-Hrange:", "-r2-5"] {
            assert!(
                curl(&s, path, &["-Hx-a-response: if-plain upper", range]).await.1 == text.to_uppercase()
            );
            let (head, body) = curl(&s, path, &["-Hx-a-response: if-plain read", range]).await;
            assert!(body == "read" && head.contains("x-body: 56000 false"), "{head}");
        }
    }
    assert_eq!(curl(&s, "/plain", &["-r2-5"]).await.1, "secr");
    for args in [&["-r0-0,1-"][..], &["-I", "-r2-5", "-Hx-a-response: upper"]] {
        assert!(curl(&s, "/plain", args).await.0.starts_with("http/1.1 200"), "{args:?}");
    }
    let (head, _) = curl(&s, "/plain", &["-I"]).await;
    let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    assert!(head.contains("content-encoding: gzip"), "{head}");
    for (condition, status) in [("if-match", 200), ("if-none-match", 304)] {
        let (head, _) = curl(&s, "/plain", &[&format!("-H{condition}: {tag}")]).await;
        assert!(head.starts_with(&format!("http/1.1 {status}")) && head.contains(tag), "{head}");
    }
}

#[tokio::test]
async fn a_transformed_request_has_its_new_length_and_no_stale_digest() {
    let s = Streams::one(json!({})).await;
    // The blank line that `open` adds is the body.
    let headers = "x-a-request: double\r\ncontent-md5: gQUbzCzxvt83giSwqT4odw==\r\ncontent-length: 2\r\n\r\n";
    let _client = s.open("PUT /", "manual", headers).await;
    let head = s.accept().await.1.to_lowercase();
    assert!(head.contains("content-length: 4\r\n") && !head.contains("content-md5"), "{head}");
}

#[tokio::test]
async fn a_page_of_items_is_transformed_and_no_coding_skips_a_transform() {
    let s = Streams::one(json!({"on_error": "allow"})).await;
    for (status, header, end, expected) in [
        (206, "content-range: items 0-9/100", "SECRET", "items 0-9/100"),
        (200, "content-encoding: UTF-8", "SECRET", " 200 "),
        (200, "content-encoding: compress", "}", " 503 "),
    ] {
        let head = format!("{header}\r\ncontent-length: 6\r\n");
        let (mut client, mut service) =
            s.exchange("x-a-response: upper\r\nrange: items=0-9\r\n", status, &head).await;
        let _ = service.write_all(b"secret").await;
        assert!(read_until(&mut client, end).await.contains(expected), "{header}");
    }
}

#[tokio::test]
async fn a_replaced_response_keeps_its_trailers() {
    require!("curl");
    let s = Streams::one(json!({})).await;
    let mut curl = Command::new(installed("curl"));
    curl.args(["-sD-", "--noproxy", "*", "--http2-prior-knowledge", "-Hte: trailers", "-Hhost: manual.test"]);
    curl.args(["-Hx-a-response: read new", &format!("http://{}", s.node.proxy)]);
    // The second is a stored block without the zlib header.
    for body in [&b"\r\n3\r\nold"[..], b"content-encoding: deflate\r\n\r\n8\r\n\x01\x03\0\xfc\xffold"] {
        let response = [
            b"HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n",
            body,
            b"\r\n0\r\nx-t: 1\r\n\r\n",
        ]
        .concat();
        let (output, ()) =
            tokio::join!(curl.output(), async { s.accept().await.0.write_all(&response).await.unwrap() });
        let output = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(["x-body: 3 false", "new", "x-t: 1"].iter().all(|part| output.contains(part)), "{output}");
    }
}
