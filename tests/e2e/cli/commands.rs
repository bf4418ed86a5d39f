//! CLI subcommands, help output and exit codes.

use std::process::{Command, Stdio};

use piko_test_support::program::{Node, run};
use piko_test_support::{eventually, free_addr};

use crate::piko;

#[test]
fn completions_are_generated_for_each_shell() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = run(piko(), &["completions", shell]);
        assert!(output.status.success(), "{shell}");
        let script_text = String::from_utf8(output.stdout).unwrap();
        assert!(script_text.contains("forward") && script_text.contains("proxy.bind-addr"), "{shell}");
        if shell == "bash" {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("piko");
            std::fs::write(&file, script_text).unwrap();
            // Source the script and complete `piko st` as bash does on Tab.
            let script = format!(
                "source '{}' && COMP_WORDS=(piko st) COMP_CWORD=1 && _piko piko st piko && echo \"${{COMPREPLY[@]}}\"",
                file.display()
            );
            let completed = Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&completed.stdout).trim(), "status", "{completed:?}");
        }
    }
    assert_eq!(run(piko(), &["completions", "tcsh"]).status.code(), Some(2));
}

#[test]
fn each_command_has_a_man_page() {
    let dir = tempfile::tempdir().unwrap();
    let man_dir = dir.path().join("man1");
    assert!(run(piko(), &["man", man_dir.to_str().unwrap()]).status.success());
    for (page, expected) in [
        ("piko.1", "tunneling"),
        ("piko-server.1", "proxy.bind"),
        ("piko-status-cluster-nodes.1", "forward"),
        ("piko-agent-http.1", "ENDPOINT"),
    ] {
        let text = std::fs::read_to_string(man_dir.join(page)).unwrap();
        assert!(text.contains(".TH") && text.replace("\\-", "-").contains(expected), "{page}: {text}");
    }
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    assert_eq!(run(piko(), &["man", file.to_str().unwrap()]).status.code(), Some(1));
}

#[test]
fn unreachable_server_exits_with_69() {
    let nobody = free_addr();
    let status = run(piko(), &["status", "cluster", "nodes", "--server.url", &format!("http://{nobody}")]);
    assert_eq!(status.status.code(), Some(69), "{status:?}");
    let agent = run(
        piko(),
        &[
            "agent",
            "--endpoints=a/localhost:1",
            &format!("--connect.url=http://{nobody}"),
            "--connect.timeout=1s",
        ],
    );
    assert_eq!(agent.status.code(), Some(69), "{agent:?}");
    let log = String::from_utf8_lossy(&agent.stderr);
    assert!(log.contains("\"tries\":1,") && log.contains("retrying in "), "attempts are numbered: {log}");
}

/// Migrates a configuration file of Piko in Go (docs/guides/migrate-from-piko.md).
#[test]
fn migrate_renames_legacy_keys() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old.yaml");
    let new = dir.path().join("new.yaml");
    let text = "proxy:\n  gateway_timeout: 15s\nauth:\n  token_hmac_secret_key: 0123456789abcdef0123456789abcdef\n\
                gossip:\n  bind_addr: 127.0.0.1:8003\nusage:\n  disable: true\n";
    std::fs::write(&old, text).unwrap();
    let old = old.to_str().unwrap();
    let new = new.to_str().unwrap();
    let output = run(piko(), &["migrate", old, "--out", new]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{stderr}");
    assert!(stderr.contains("renamed: proxy.gateway_timeout is now proxy.timeout"), "{stderr}");
    assert!(stderr.contains(&format!("left out: {old}:8:3: usage.disable: was removed")), "{stderr}");
    let written = std::fs::read_to_string(new).unwrap();
    for line in ["  timeout: 15s", "    hmac_secret_key: 0123456789abcdef0123456789abcdef"] {
        assert!(written.lines().any(|actual| actual == line), "{line}\n{written}");
    }
    let checked = run(piko(), &["config", "check", "--kind", "server", new]);
    assert!(checked.status.success(), "{checked:?}");
}

/// Dropping the short secret would silently leave the port unauthenticated.
#[test]
fn migrate_keeps_and_rejects_a_short_secret() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old.yaml");
    let new = dir.path().join("new.yaml");
    std::fs::write(&old, "upstream:\n  auth:\n    hmac_secret_key: my-secret-key\n").unwrap();
    let old = old.to_str().unwrap();
    let new = new.to_str().unwrap();
    let output = run(piko(), &["migrate", old, "--out", new]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(78), "{stderr}");
    assert!(
        stderr.contains("must be fixed, may affect access control: ") && !stderr.contains("my-secret-key"),
        "{stderr}"
    );
    let checked = run(piko(), &["config", "check", "--kind", "server", new]);
    assert_eq!(checked.status.code(), Some(78), "{checked:?}");
}

#[test]
fn service_install_requires_a_valid_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(at("agent.yaml"), "endpoints: [nonsense]\n").unwrap();
    let install = || {
        run(
            piko(),
            &["service", "install", "agent", "--unit-dir", &at(""), "--config.path", &at("agent.yaml")],
        )
    };
    let refused = install();
    assert_eq!(refused.status.code(), Some(78), "{refused:?}");
    assert!(!dir.path().join("piko-agent.service").exists());
    std::fs::write(at("agent.yaml"), "endpoints: [a/localhost:1]\n").unwrap();
    let done = install();
    assert!(done.status.success(), "{done:?}");
    let unit = std::fs::read_to_string(at("piko-agent.service")).unwrap();
    let line = format!("ExecStart={} agent --config.path {}\n", piko().display(), at("agent.yaml"));
    assert!(unit.contains(&line), "{unit}");
    assert!(run(piko(), &["service", "uninstall", "agent", "--unit-dir", &at("")]).status.success());
    assert!(!dir.path().join("piko-agent.service").exists());
}

/// For example, `piko completions bash | head -1`.
#[test]
fn closed_stdout_is_not_an_error() {
    for args in [&["completions", "bash"][..], &["plugin", "check", "plugins/dist/maintenance.wasm"]] {
        let mut child = Command::new(piko()).args(args).stdout(Stdio::piped()).spawn().unwrap();
        drop(child.stdout.take());
        assert!(child.wait().unwrap().success(), "{args:?}");
    }
}

#[tokio::test]
async fn permission_denied_exits_with_77() {
    let key = "--auth.hmac-secret-key=0123456789abcdef0123456789abcdef";
    let node = Node::start(piko(), &[], &[&key.replace("--", "--admin."), &key.replace("--", "--upstream.")]);
    let url = format!("http://{}", node.admin);
    eventually("the admin port refuses", || async {
        let status = run(piko(), &["status", "cluster", "nodes", "--server.url", &url]);
        (status.status.code() == Some(77)).then_some(())
    })
    .await;
    let url = format!("--connect.url=http://{}", node.upstream);
    let agent = run(piko(), &["agent", "--endpoints=a/localhost:1", &url]);
    assert_eq!(agent.status.code(), Some(77), "{agent:?}");
}

#[test]
fn short_help_fits_a_screen_and_starts_with_examples() {
    for (command, expected) in [
        ("", "completions"),
        ("server", "--cluster.join"),
        ("agent", "udp"),
        ("agent http app", "--connect.token-file"),
        ("forward tcp", "--to"),
        ("doctor server", "--idle"),
        ("requests", "--follow"),
        ("token", "revoke"),
    ] {
        let output = Command::new(piko()).args(command.split_whitespace()).arg("-h").output().unwrap();
        let help = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && help.lines().count() < 40 && help.contains(expected), "{help}");
        assert!(help.split("\n\n").nth(1).unwrap().starts_with("Examples:\n  piko "), "{help}");
    }
}

#[test]
fn help_has_headings_and_fits_a_terminal() {
    for command in ["server", "agent"] {
        let output = Command::new(piko()).args([command, "--help"]).env("COLUMNS", "100").output().unwrap();
        let help = String::from_utf8(output.stdout).unwrap();
        for heading in ["Options:", "Security:", "Listen:", "Logs:", "Limits and timeouts:"] {
            assert!(help.lines().any(|line| line == heading), "{command} has no {heading}\n{help}");
        }
        let (_, options) = help.split_once("\nOptions:").unwrap();
        let plain =
            options.lines().take_while(|line| !line.is_empty()).filter(|line| line.contains("--")).count();
        assert!(plain <= 4, "{plain} flags of {command} have no heading:{options}");
        let long = help.lines().filter(|line| line.chars().count() > 100).count();
        assert_eq!(long, 0, "lines of {command} are longer than the terminal is wide");
    }
}
