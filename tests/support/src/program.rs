//! Child processes for nodes, agents and one-off commands. Each is killed on drop.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::{client, eventually, free_addr};

/// Number of log lines printed per process when a test fails.
const LOG_TAIL: usize = 40;

/// A shell wrapper that runs `before` ahead of the program and appends `after` to its arguments.
pub struct ShellWrapper {
    /// The script to start.
    pub path: PathBuf,
    _dir: TempDir,
}

impl ShellWrapper {
    /// Writes the script.
    ///
    /// # Panics
    /// If it cannot be written.
    pub fn new(binary: &Path, before: &str, after: &str) -> ShellWrapper {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let path = dir.path().join("piko");
        let text = format!("#!/bin/sh\n{before} exec '{}' \"$@\" {after}\n", binary.display());
        std::fs::write(&path, text).expect("write a temporary file");
        let executable = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&path, executable).expect("make the script executable");
        ShellWrapper { path, _dir: dir }
    }
}

/// A running child process.
pub struct Program {
    child: Child,
    dir: TempDir,
}

impl Program {
    /// Starts `binary` with stdout and stderr redirected to a file.
    pub fn start(binary: &Path, args: &[String]) -> Program {
        Program::start_with(binary, args, &[])
    }

    /// Starts `binary` with extra environment variables.
    pub fn start_with(binary: &Path, args: &[String], variables: &[(&str, String)]) -> Program {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let log = File::create(dir.path().join("log")).expect("write a temporary file");
        let both = log.try_clone().expect("duplicate the log file handle");
        let child = Command::new(binary)
            .args(args)
            // The developer's saved connection must not lead a test to a real server.
            .env("XDG_CONFIG_HOME", dir.path())
            .envs(variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(both)
            .stderr(log)
            .spawn()
            .expect("the program starts");
        Program { child, dir }
    }

    /// Returns the output so far.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.dir.path().join("log")).unwrap_or_default()).into_owned()
    }

    /// Returns the whole lines of the output. A read can see half of a line that the program is still writing.
    pub fn log(&self) -> String {
        let mut log = self.output();
        log.truncate(log.rfind('\n').map_or(0, |newline| newline + 1));
        log
    }

    /// Waits for a line of the log that contains `text`.
    pub async fn line_with(&self, text: &str) -> String {
        eventually(text, || async {
            let log = self.log();
            let line = log.lines().find(|line| line.contains(text));
            line.map(|line| line.trim().to_owned())
        })
        .await
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal by name, such as `TERM`, `STOP` or `CONT`.
    pub fn signal(&self, name: &str) {
        // The shell's own `kill`, because a minimal system has no other.
        let sent = Command::new("sh").args(["-c", &format!("kill -s {name} {}", self.pid())]).status();
        assert!(sent.is_ok_and(|status| status.success()), "kill -s {name} failed");
    }

    /// Kills the process and reaps it.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits for the process to exit.
    pub async fn ended(&mut self, what: &str) -> ExitStatus {
        let child = &mut self.child;
        eventually(what, || {
            let ended = child.try_wait().expect("poll the child process");
            async move { ended }
        })
        .await
    }

    /// Returns the resident set size in bytes.
    pub fn rss(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap_or_default();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap_or_default();
        line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) << 10
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.output();
            let first = log.lines().count().saturating_sub(LOG_TAIL);
            let tail: Vec<_> = log.lines().skip(first).collect();
            eprintln!("--- end of the log of process {} ---\n{}", self.pid(), tail.join("\n"));
        }
    }
}

/// Runs a command to completion.
pub fn run(binary: &Path, args: &[&str]) -> Output {
    let config_dir = tempfile::tempdir().expect("create a temporary directory");
    let mut command = Command::new(binary);
    command.args(args).env("XDG_CONFIG_HOME", config_dir.path());
    command.stdin(Stdio::null()).output().expect("the program starts")
}

/// A running node.
pub struct Node {
    /// The node's process.
    pub program: Program,
    /// Address for clients.
    pub proxy: SocketAddr,
    /// Address for agents.
    pub upstream: SocketAddr,
    /// Address of the admin API.
    pub admin: SocketAddr,
    /// Address for gossip.
    pub gossip: SocketAddr,
    /// Address for peer links.
    pub peer: SocketAddr,
    binary: PathBuf,
    args: Vec<String>,
    /// Access log lines with a 5xx status from before the last restart.
    errors: Vec<String>,
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.errors.is_empty() {
            eprintln!("--- errors before the last start of {} ---\n{}", self.proxy, self.errors.join("\n"));
        }
    }
}

impl Node {
    /// Starts a node on free ports that joins `join`, without waiting for it. Bind addresses in `more` take precedence.
    pub fn start(binary: &Path, join: &[SocketAddr], more: &[&str]) -> Node {
        Node::start_with(binary, join, more, &[])
    }

    /// Like [`Node::start`], with extra environment variables. They do not survive a restart.
    pub fn start_with(
        binary: &Path,
        join: &[SocketAddr],
        more: &[&str],
        variables: &[(&str, String)],
    ) -> Node {
        let [proxy, upstream, admin, gossip, peer] = std::array::from_fn(|_| free_addr());
        let join: Vec<_> = join.iter().map(ToString::to_string).collect();
        let mut args: Vec<String> = vec!["server".into()];
        let mut flag = |name: &str, value: String| {
            let flag = format!("--{name}=");
            if !more.iter().any(|given| given.starts_with(&flag)) {
                args.push(flag + &value);
            }
        };
        flag("proxy.bind-addr", proxy.to_string());
        flag("upstream.bind-addr", upstream.to_string());
        flag("admin.bind-addr", admin.to_string());
        flag("cluster.gossip.bind-addr", gossip.to_string());
        flag("cluster.peer.bind-addr", peer.to_string());
        if !join.is_empty() {
            flag("cluster.join", join.join(","));
        }
        args.extend(more.iter().map(ToString::to_string));
        let program = Program::start_with(binary, &args, variables);
        Node {
            program,
            proxy,
            upstream,
            admin,
            gossip,
            peer,
            binary: binary.to_owned(),
            args,
            errors: Vec::new(),
        }
    }

    /// Sets the addresses to join after the next restart.
    pub fn join_next(&mut self, join: &[SocketAddr]) {
        self.args.retain(|arg| !arg.starts_with("--cluster.join="));
        let join: Vec<_> = join.iter().map(ToString::to_string).collect();
        self.args.push(format!("--cluster.join={}", join.join(",")));
    }

    /// Starts the node again on the same ports after it has exited.
    pub fn restart(&mut self) {
        let log = self.program.log();
        let errors = log.lines().filter(|line| line.contains("\"status\":5"));
        self.errors.extend(errors.take(LOG_TAIL).map(str::to_owned));
        self.program = Program::start(&self.binary, &self.args);
    }

    /// Waits until `/ready` returns 200.
    pub async fn ready(&self) {
        eventually("the node is ready", || async {
            let response = client::get(self.admin, "/ready", &[]).await.ok()?;
            (response.status == 200).then_some(())
        })
        .await;
    }

    /// Fetches a status route as JSON. Returns `Null` unless the status is 200.
    pub async fn status(&self, path: &str) -> Value {
        match client::get(self.admin, path, &[]).await {
            Ok(response) if response.status == 200 => {
                serde_json::from_slice(&response.body).unwrap_or(Value::Null)
            }
            _ => Value::Null,
        }
    }

    /// Returns the sorted statuses of all known nodes.
    pub async fn statuses(&self) -> Vec<String> {
        let nodes = self.status("/status/cluster/nodes").await;
        let nodes = nodes.as_array().cloned().unwrap_or_default();
        let mut all: Vec<_> = nodes.iter().filter_map(|n| n["status"].as_str().map(str::to_owned)).collect();
        all.sort();
        all
    }

    /// Returns the node ID.
    pub async fn id(&self) -> String {
        self.status("/status/cluster/nodes/local").await["id"].as_str().unwrap_or_default().to_owned()
    }

    /// Waits until requests for the endpoint return `status`.
    pub async fn routes(&self, endpoint: &str, status: u16) {
        eventually(&format!("{endpoint} returns {status}"), || async {
            let response = client::get(self.proxy, "/", &[("x-piko-endpoint", endpoint)]).await.ok()?;
            (response.status == status).then_some(())
        })
        .await;
    }

    /// Waits until `count` upstreams are connected.
    pub async fn upstreams(&self, count: usize) {
        eventually(&format!("{count} upstreams are connected"), || async {
            (self.metric("piko_upstreams_connected_upstreams").await == count as f64).then_some(())
        })
        .await;
    }

    /// A metric's value, summed over its labels.
    pub async fn metric(&self, name: &str) -> f64 {
        let response = client::get(self.admin, "/metrics", &[]).await;
        let text = response.map(|a| String::from_utf8_lossy(&a.body).into_owned()).unwrap_or_default();
        let values = text
            .lines()
            .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])));
        values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}

/// Starts a cluster and waits until all nodes are ready and see each other.
pub async fn cluster(binary: &Path, nodes: usize, more: &[&str]) -> Vec<Node> {
    let mut cluster: Vec<Node> = Vec::new();
    for _ in 0..nodes {
        let join: Vec<_> = cluster.first().map(|first| first.gossip).into_iter().collect();
        let node = Node::start(binary, &join, more);
        node.ready().await;
        cluster.push(node);
    }
    for node in &cluster {
        eventually("the cluster is complete and linked", || async {
            let active = node.statuses().await.iter().filter(|s| *s == "active").count();
            (active == nodes).then_some(())
        })
        .await;
    }
    cluster
}

/// Starts an agent for `endpoint/host:port` pairs.
pub fn agent(binary: &Path, upstream: SocketAddr, endpoints: &str, more: &[&str]) -> Program {
    let mut args = vec![
        "agent".to_owned(),
        format!("--endpoints={endpoints}"),
        format!("--connect.url=http://{upstream}"),
    ];
    args.extend(more.iter().map(ToString::to_string));
    Program::start(binary, &args)
}
