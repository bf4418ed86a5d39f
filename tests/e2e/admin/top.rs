//! `piko top` on a pseudo-terminal from script(1): its output, and terminal restoration on every exit path.

use std::fs::File;
use std::io::Write as _;
use std::process::{Command, Stdio};

use piko_test_support::eventually;
use piko_test_support::program::{Node, run};

use crate::piko;

/// Runs `before piko top` on an 80×24 terminal, types `keys` after the first draw, and returns all terminal output.
async fn at_terminal(before: &str, node: &Node, keys: &[u8]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out");
    let top = format!("{before} '{}' top --server.url http://{}", piko().display(), node.admin);
    let command = format!("stty rows 24 cols 80; {top}; echo \"ended $?\"; stty -a");
    let mut script = Command::new("script")
        .args(["-qfec", &command, "/dev/null"])
        .env("TERM", "xterm")
        .env("SHELL", "/bin/sh")
        .stdin(Stdio::piped())
        .stdout(File::create(&path).unwrap())
        .spawn()
        .expect("script is installed");
    let text = || String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
    eventually("the first frame is drawn", || async { text().contains("Endpoints").then_some(()) }).await;
    script.stdin.as_mut().unwrap().write_all(keys).unwrap();
    eventually("the terminal is restored", || async { text().contains("icanon").then_some(()) }).await;
    let _ = script.kill();
    let _ = script.wait();
    text()
}

#[tokio::test]
async fn top_restores_the_terminal_after_a_key_or_a_signal() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    for (before, keys, code) in
        [("", &b"2q"[..], 0), ("", b"\x03", 0), ("timeout --foreground --preserve-status 2", b"", 0)]
    {
        let text = at_terminal(before, &node, keys).await;
        let (taken, rest) = text.split_once("\x1b[?1049h").expect("top enters the alternate screen");
        assert!(!taken.contains("Endpoints"), "{text:?}");
        let (drawn, after) = rest.rsplit_once("\x1b[?1049l").expect("top leaves the alternate screen");
        assert!(drawn.contains("registered."), "{drawn:?}");
        assert!(after.contains(&format!("ended {code}")), "{before} {keys:?}: {after:?}");
        assert!(!after.contains("-icanon") && !after.contains("-echo "), "{before} {keys:?}: {after:?}");
    }
}

#[test]
fn errors_are_printed_before_entering_the_alternate_screen() {
    let nobody = format!("http://{}", piko_test_support::free_addr());
    let output = run(piko(), &["top", "--server.url", &nobody]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(69) && stderr.contains(&nobody), "{stderr}");
    assert!(output.stdout.is_empty());
}

#[tokio::test]
async fn missing_token_is_reported() {
    let node = Node::start(piko(), &[], &["--admin.auth.hmac-secret-key=0123456789abcdef0123456789abcdef"]);
    eventually("the port responds", || async {
        piko_test_support::client::get(node.admin, "/ready", &[]).await.ok()
    })
    .await;
    let output = run(piko(), &["top", "--server.url", &format!("http://{}", node.admin)]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(77) && stderr.contains("PIKO_STATUS_TOKEN"), "{stderr}");
}
