//! Docker's credential helpers: programs named `docker-credential-NAME` that print the login for a registry.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::timeout;

/// The time limit for a helper, which is long enough to unlock a keychain.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_OUTPUT: u64 = 64 << 10;
/// What every helper prints for a registry that it has no login for.
const NOT_FOUND: &[u8] = b"credentials not found";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Login {
    pub(super) username: String,
    pub(super) secret: String,
}

/// Asks `program` for the login of `server`. Errors never quote its output, which may hold a secret.
pub(super) async fn get(program: &str, server: &str) -> io::Result<Option<Login>> {
    if program.contains('/') {
        return Err(io::Error::other("the name must not contain a slash"));
    }
    let mut command = Command::new(program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.kill_on_drop(true).spawn()?;

    let run = async {
        if let Some(mut stdin) = child.stdin.take() {
            // A helper with a single login may exit without reading.
            let _ = stdin.write_all(server.as_bytes()).await;
        }
        let mut output = Vec::new();
        if let Some(stdout) = child.stdout.take() {
            stdout.take(MAX_OUTPUT).read_to_end(&mut output).await?;
        }
        io::Result::Ok((child.wait().await?, output))
    };
    let (status, output) = timeout(TIMEOUT, run).await??;

    if output.starts_with(NOT_FOUND) {
        return Ok(None);
    }
    if !status.success() {
        return Err(io::Error::other(format!("it failed with {status}")));
    }
    let login: Login = serde_json::from_slice(&output)
        .map_err(|_| io::Error::other("its output is not JSON with `Username` and `Secret`"))?;
    Ok((!login.secret.is_empty()).then_some(login))
}
