//! The commands and URLs that Piko prints, pasted into a shell.

use std::path::Path;

use piko_test_support::program::{Node, Program};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr, installed, require};
use serde_json::Value;
use tempfile::TempDir;

use super::public_server::PublicServer;
use crate::piko;

const BODY: &str = "the-service";

/// A shell in an empty directory, with `piko` on its path.
pub(super) struct Shell {
    dir: TempDir,
    /// The lines that run before each command.
    pub(super) profile: String,
}

impl Shell {
    pub(super) fn new() -> Shell {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(piko(), dir.path().join("piko")).unwrap();
        let proxies = "http_proxy https_proxy all_proxy no_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY";
        let profile = format!(
            "cd {}; PATH=$PWD:$PATH; unset {proxies}; export XDG_CONFIG_HOME=$PWD/config\n",
            dir.path().display()
        );
        Shell { dir, profile }
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path().join(name), text).unwrap();
    }

    pub(super) fn start(&self, command: &str) -> Program {
        if command.starts_with("curl ") {
            installed("curl");
        }
        Program::start(Path::new("sh"), &["-c".to_owned(), format!("{}exec env {command}", self.profile)])
    }

    /// The program stops when its terminal closes.
    fn on_terminal(&self, command: &str) -> Program {
        self.start(&format!("script -qfc \"exec env --default-signal=HUP {command}\" /dev/null"))
    }

    pub(super) async fn run(&self, command: &str, code: i32) -> String {
        let mut program = self.start(command);
        assert_eq!(program.ended(command).await.code(), Some(code), "{command}");
        program.output()
    }

    /// Repeats the command until its output has `expected`.
    pub(super) async fn prints(&self, command: &str, expected: &str) {
        eventually(command, || async {
            let mut program = self.start(command);
            program.ended(command).await;
            program.output().contains(expected).then_some(())
        })
        .await;
    }
}

async fn suggestion(agent: &Program) -> String {
    agent.line_with("Try: ").await.replace("Try: ", "")
}

pub(super) async fn published(agent: &Program, field: &str) -> String {
    let line: Value = serde_json::from_str(&agent.line_with("endpoint published").await).unwrap();
    line[field].as_str().unwrap().to_owned()
}

/// Only ports differ from the printed commands.
#[tokio::test]
async fn init_leads_to_shared_services_and_a_revoked_token() {
    require!("curl", "pebble");
    let server = PublicServer::start().await;
    let PublicServer { shell, node, printed, http, .. } = &server;
    let command = |text: &str| server.command(text);
    shell.run(&command("piko config save"), 0).await;
    let service = Service::start(BODY).await;
    let share = |port: &str| {
        let line = printed.lines().find(|line| line.contains("piko agent ") && line.contains(port)).unwrap();
        line.replace(port, &format!(" {}", service.addr.port()))
    };

    let first = shell.on_terminal(&share(" 3000"));
    shell.prints(&suggestion(&first).await, BODY).await;
    shell.prints(&format!("curl {}", command("is public at").rsplit(' ').next().unwrap()), BODY).await;
    let [second, private, ssh] = [" 4000", " 5000", " 22"].map(|port| shell.start(&share(port)));
    let url = published(&second, "url").await;
    assert!(url.starts_with("https://app-"), "{url}");
    shell.prints(&format!("curl {url}"), BODY).await;
    let url = published(&private, "url").await;
    let login = command("PIKO_BASIC_AUTH");
    shell.prints(&format!("curl -i {url}"), "www-authenticate").await;
    shell.prints(&format!("curl {url} -u {}", login.split(['=', ' ']).nth(1).unwrap()), BODY).await;
    shell.prints(&format!("curl --connect-to ::127.0.0.1: {}", published(&ssh, "address").await), BODY).await;

    shell
        .run("piko token new --key-file agents.key --endpoints Agents,my_app,api.dev,db --out odd.token", 0)
        .await;
    for (listener, reason) in [
        ("http Agents", "agent_host"),
        ("http my_app", "subdomain"),
        ("http api.dev", "subdomain"),
        ("tcp db", "--remote-port auto"),
    ] {
        let agent = shell
            .start(&format!("PIKO_CONNECT_TOKEN=$(cat odd.token) piko agent {listener} {}", service.addr));
        assert!(published(&agent, "no_url").await.contains(reason));
    }
    shell.prints(&format!("{} --connect.url http://{http}", share(" 4000")), "use https://").await;

    let admin = |text: &str| format!("{} --server.url http://{}", command(text), node.admin);
    shell.prints(&admin("piko status "), "app-ssh").await;
    shell.run(&admin("piko status ").replace("admin.token", "agent.token"), 77).await;
    shell.run(&command("piko token new "), 0).await;
    shell.run(&admin("piko token revoke "), 0).await;
    second.line_with("revoked").await;
    let refusal = shell.run(&share(" 3000"), 77).await;
    shell.run(refusal.rsplit('`').nth(1).unwrap(), 0).await;
    let other = shell.start(&format!("PIKO_CONNECT_TOKEN=$(cat dev.token) {}", share(" 4000")));
    shell.prints(&format!("curl {}", published(&other, "url").await), BODY).await;
}

async fn local_node() -> (Node, Shell) {
    let node = Node::start(piko(), &[], &[]);
    let mut shell = Shell::new();
    node.ready().await;
    shell.profile += &format!("export PIKO_CONNECT_URL=http://{}\n", node.upstream);
    (node, shell)
}

#[tokio::test]
async fn suggestions_work_on_a_local_node() {
    require!("curl");
    let (node, shell) = local_node().await;
    let service = Service::start(BODY).await;
    for name in ["", "Shop", "my_app", "api.dev", "'*.s3'"] {
        let agent = shell.on_terminal(&format!("piko agent http {name} {}", service.addr));
        shell.prints(&suggestion(&agent).await, BODY).await;
    }
    let agent = shell.on_terminal(&format!("piko agent tcp db {}", service.addr));
    let local = free_addr();
    let _forward = shell.start(&suggestion(&agent).await.replace("127.0.0.1:9000", &local.to_string()));
    shell.prints(&format!("curl {local}"), BODY).await;
    let agent = shell.start(&format!("piko agent http app {}", service.addr));
    assert_eq!(published(&agent, "url").await, format!("http://app.localhost:{}", node.proxy.port()));
}

#[tokio::test]
async fn agent_warns_about_a_closed_port_and_a_preempted_timeout() {
    let (_node, shell) = local_node().await;
    let closed = free_addr();
    let open = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = open.local_addr().unwrap();
    let agent = shell.start(&format!("piko agent http app {addr} --route /api={closed} --timeout 20m"));
    assert!(agent.line_with("nothing is listening").await.contains(&closed.to_string()));
    agent.line_with("504 after 10m30s").await;
    open.set_nonblocking(true).unwrap();
    assert!(open.accept().is_err(), "a listening service gets no probe");
}

#[tokio::test]
async fn a_command_cannot_drop_a_guard_of_the_file() {
    let (_node, shell) = local_node().await;
    let port = free_addr().port();
    let command = |listener: &str| format!("piko agent http {listener} --config.path agent.yaml");
    for (key, value) in
        [("basic_auth", "'a:b'"), ("logins", "[{name: staff}]"), ("allow_ips", "[10.0.0.0/8]")]
    {
        let file = format!("listeners: [{{endpoint_id: app, addr: {port}, {key}: {value}}}]");
        std::fs::write(shell.dir.path().join("agent.yaml"), file).unwrap();
        for listener in [format!("App {}", free_addr()), format!("127.0.0.1:{port}")] {
            assert!(shell.run(&command(&listener), 78).await.contains(&format!("listeners[0].{key}")));
        }
    }
    for listener in [format!("app {port} --allow-ip 10.0.0.1"), format!("other {}", free_addr())] {
        published(&shell.start(&command(&listener)), "url").await;
    }
}

#[tokio::test]
async fn url_from_a_domain_has_the_port() {
    require!("curl");
    let node = Node::start(piko(), &[], &["--proxy.domains=piko.localhost"]);
    let shell = Shell::new();
    node.ready().await;
    let service = Service::start(BODY).await;
    let agent =
        shell.start(&format!("piko agent http app {} --connect.url http://{}", service.addr, node.upstream));
    let url = format!("http://app.piko.localhost:{}", node.proxy.port());
    assert_eq!(published(&agent, "url").await, url);
    shell.prints(&format!("curl {url}"), BODY).await;
}

#[tokio::test]
async fn shared_address_is_probed_once() {
    let (_node, shell) = local_node().await;
    let shared = free_addr();
    let last = free_addr();
    let agent = shell.start(&format!("piko agent --endpoints a/{shared},b/{shared},c/{last}"));
    agent.line_with(&format!("nothing is listening on {last}")).await;
    assert_eq!(agent.log().matches("nothing is listening").count(), 2);
}
