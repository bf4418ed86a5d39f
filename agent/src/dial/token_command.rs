//! `connect.token_command`: a program that prints a token. Its standard error is the agent's.

use std::io;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::time::sleep;

/// The maximum output in bytes. A node refuses a longer handshake anyway.
const MAX_OUTPUT: usize = 64 << 10;
/// The interval between checks for the program's exit. A library must not install a SIGCHLD handler.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A guard that kills the program if its call is canceled.
struct Running(Child);

/// Runs the program and returns its output. Errors contain neither the output nor the arguments, which may be secret.
pub(super) async fn run(command: &[String]) -> Result<String, String> {
    let Some((program, args)) = command.split_first() else { return Ok(String::new()) };
    let hint = if program.contains(' ') { "; list the program and each argument as items" } else { "" };
    let failed = |what: &dyn std::fmt::Display| format!("connect.token_command: {program:?}: {what}{hint}");
    let child = Command::new(program).args(args).stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let child = child.map_err(|e| failed(&e))?;
    let (status, output) = finish(Running(child)).await.map_err(|e| failed(&e))?;
    match String::from_utf8(output) {
        _ if !status.success() => Err(failed(&status)),
        Ok(token) if !token.trim().is_empty() => Ok(token),
        _ => Err(failed(&"printed no token")),
    }
}

/// Waits for the program to exit, and returns its output. It does not wait for the end of the output, since a daemon
/// that the program has started may hold the pipe open.
#[cfg(unix)]
async fn finish(mut running: Running) -> io::Result<(ExitStatus, Vec<u8>)> {
    use std::io::Read as _;

    let stdout = running.0.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let stdout = tokio::net::unix::pipe::Receiver::from_owned_fd(stdout.into())?.into_nonblocking_fd()?;
    let mut stdout = std::fs::File::from(stdout).take(MAX_OUTPUT as u64 + 1);
    let mut output = Vec::new();
    loop {
        let status = running.0.try_wait()?;
        match stdout.read_to_end(&mut output) {
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => return Err(e),
            _ if output.len() > MAX_OUTPUT => return Err(io::Error::other("printed more than 64 KiB")),
            _ => {}
        }
        match status {
            Some(status) => return Ok((status, output)),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(not(unix))]
async fn finish(mut running: Running) -> io::Result<(ExitStatus, Vec<u8>)> {
    use std::io::Read as _;

    let mut stdout = running.0.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?.take(MAX_OUTPUT as u64);
    let read = move || {
        let mut output = Vec::new();
        stdout.read_to_end(&mut output).map(|_| output)
    };
    let output = tokio::task::spawn_blocking(read).await??;
    loop {
        match running.0.try_wait()? {
            Some(status) => return Ok((status, output)),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both calls return at once if the program has exited.
        if self.0.kill().is_ok() {
            let _ = self.0.wait();
        }
    }
}

#[cfg(all(test, unix))]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    async fn shell(script: &str) -> Result<String, String> {
        run(&["sh", "-c", script].map(str::to_owned)).await
    }

    #[tokio::test]
    async fn only_the_output_of_a_successful_program_is_a_token() {
        assert_eq!(shell("cat; echo token").await.unwrap(), "token\n");
        for (script, expected) in
            [("echo secret; exit 3", "exit status: 3"), ("true", "no token"), ("yes secret", "more than")]
        {
            let error = shell(script).await.unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
        assert!(run(&["vault read token".into()]).await.unwrap_err().contains("each argument"));
    }

    #[tokio::test]
    async fn a_background_process_does_not_hold_the_token_back() {
        // The loop ends with the pipe.
        let script = "(while sleep 0.2; do echo || exit; done) 2>/dev/null & echo token";
        assert_eq!(piko_test_support::within("the token", shell(script)).await.unwrap().trim(), "token");
    }
}
