//! The operator's program for `dns-01` records: `proxy.acme.dns_command`.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

/// Long enough for a command that waits until the record has propagated.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Runs `COMMAND... ACTION _acme-challenge.NAME. VALUE`. Its error output goes to the node's, and never into the
/// returned error, which appears in status and events: it may contain the DNS provider's credentials.
pub(super) async fn run(command: &[String], action: &str, name: &str, value: &str) -> Result<(), String> {
    let (program, arguments) = command.split_first().ok_or("dns-01 needs proxy.acme.dns_command")?;
    let record = format!("_acme-challenge.{}.", name.strip_prefix("*.").unwrap_or(name));
    let mut child = Command::new(program)
        .args(arguments)
        .args([action, record.as_str(), value])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("proxy.acme.dns_command: cannot run {program}: {error}"))?;
    let problem = match timeout(TIMEOUT, child.wait()).await {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => format!("failed with {status}"),
        Ok(Err(error)) => format!("failed: {error}"),
        Err(_) => format!("did not exit within {TIMEOUT:?}"),
    };
    Err(format!("proxy.acme.dns_command: `{action} {record}` {problem}"))
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_action_record_and_value_are_appended() {
        let script = r#"test "$1|$2|$3" = 'present|_acme-challenge.example.com.|a b'"#;
        let command = ["sh", "-c", script, "sh"].map(str::to_owned);
        assert_eq!(run(&command, "present", "*.example.com", "a b").await, Ok(()));
        assert!(
            run(&command, "cleanup", "example.com", "a b").await.is_err_and(|e| e.contains("exit status: 1"))
        );
    }
}
