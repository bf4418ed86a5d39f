//! Converted files on a server from `piko init`: every host and port is served, or the report names its loss.

use piko_test_support::program::Program;
use piko_test_support::service::Service;
use piko_test_support::{free_addr, require};

use super::public_server::{PublicServer, line_with};

/// Converts a file, creates the token that the report prints, and starts the agent. Also returns the report.
async fn migrate(server: &PublicServer, name: &str, text: &str) -> (Program, String) {
    let shell = &server.shell;
    shell.write(name, text);
    let report = shell.run(&format!("piko migrate {name} --out {name}.out"), 0).await;
    shell.run(&line_with(&report, "piko token new --key-file"), 0).await;
    shell.run(&format!("mv migrated.token {name}.token"), 0).await;
    let url = server.url("agents.piko.test");
    let flags = format!("--config.path {name}.out --connect.url {url} --connect.token-file {name}.token");
    (shell.start(&format!("piko agent start {flags}")), report)
}

async fn assert_only(server: &PublicServer, url: &str, service: &str) {
    let expected = format!("\"name\":\"{service}\"");
    server.shell.prints(&format!("curl {url}"), &expected).await;
    let all = server.shell.run(&format!("curl -s '{url}/?[1-10]'"), 0).await;
    assert_eq!(all.matches(&expected).count(), 10, "{url}: {all}");
}

#[tokio::test]
async fn two_frp_clients_keep_their_sites_and_ports() {
    require!("curl", "pebble");
    let server = PublicServer::start().await;
    let mut running = Vec::new();
    for (name, port) in [("a", server.first_public_port), ("b", server.first_public_port + 1)] {
        let service = Service::start(name).await;
        let local = service.addr.port();
        let outside = free_addr().port();
        let file = format!(
            "serverAddr = \"203.0.113.10\"\nuser = \"{name}\"\nloginFailExit = false\n\
             [[proxies]]\nname = \"site\"\ntype = \"http\"\nlocalPort = {local}\n\
             customDomains = [\"www.shop-{name}.test\", \"203.0.113.10\"]\n\
             [[proxies]]\nname = \"ssh\"\ntype = \"tcp\"\nlocalPort = {local}\nremotePort = {port}\n\
             customDomains = [\"unused.test\"]\n\
             [[proxies]]\nname = \"game\"\ntype = \"tcp\"\nlocalPort = {local}\nremotePort = {outside}\n\
             {{{{- range $_, $v := parseNumberRangePair \"{local}\" \"{}\" }}}}\n\
             [[proxies]]\nname = \"tcp-{{{{ $v.First }}}}\"\nlocalPort = {{{{ $v.First }}}}\nremotePort = {{{{ $v.Second }}}}\n\
             {{{{- end }}}}\n",
            port + 2
        );
        let (agent, report) = migrate(&server, &format!("{name}.toml"), &file).await;
        assert!(line_with(&report, "203.0.113.10").contains("is not served"), "{report}");
        assert!(line_with(&report, "proxy.ports.range").contains(&outside.to_string()), "{report}");
        running.push((name, port, service, agent));
    }
    for (name, port, ..) in &running {
        assert_only(&server, &server.url(&format!("www.shop-{name}.test")), name).await;
        assert_only(&server, &format!("http://127.0.0.1:{port}"), name).await;
        assert_only(&server, &format!("http://127.0.0.1:{}", port + 2), name).await;
    }
}

#[tokio::test]
async fn cloudflared_and_ngrok_keep_hosts_under_the_domain_of_the_server() {
    require!("curl", "pebble");
    let server = PublicServer::start().await;
    let [blog, photos, api] =
        [Service::start("blog").await, Service::start("photos").await, Service::start("api").await];
    let file = format!(
        "tunnel: home\ningress:\n- {{hostname: blog.piko.test, service: 'http://{0}'}}\n\
         - {{hostname: blog.other.test, service: 'http://{1}'}}\n- {{hostname: ssh.piko.test, service: 'ssh://localhost'}}\n\
         - {{hostname: '*.piko.test', service: 'http://{1}'}}\n- {{service: 'http_status:404'}}\n",
        blog.addr, photos.addr
    );
    let (_cloudflared, report) = migrate(&server, "config.yml", &file).await;
    assert!(line_with(&report, "ssh.piko.test").contains("is not served"), "{report}");
    assert!(line_with(&report, "*.piko.test").contains("proxy.domains"), "{report}");

    let port = server.first_public_port;
    let file = format!(
        "version: 2\ntunnels:\n  a: {{addr: '{0}', domain: api.ngrok.app}}\n  b: {{addr: '{0}', domain: v2.api.piko.test}}\n  \
         c: {{proto: tcp, addr: '{0}', remote_addr: '1.tcp.ngrok.io:{port}'}}\n",
        api.addr
    );
    let (_ngrok, report) = migrate(&server, "ngrok.yml", &file).await;
    assert!(line_with(&report, "api.ngrok.app").contains("the endpoint is api"), "{report}");

    for (host, service) in [
        ("blog.piko.test", "blog"),
        ("blog.other.test", "photos"),
        ("api.piko.test", "api"),
        ("v2.api.piko.test", "api"),
    ] {
        assert_only(&server, &server.url(host), service).await;
    }
    assert_only(&server, &format!("http://127.0.0.1:{port}"), "api").await;

    // A name under the domain is taken only with a token that names exactly that host.
    let token = "piko token new --key-file agents.key --endpoints '*' --hosts '*.piko.test' --out wide.token";
    server.shell.run(token, 0).await;
    let url = server.url("agents.piko.test");
    for listener in ["http api-piko-test", "tcp api-piko-test"] {
        let flags = format!("--host api.piko.test --connect.url {url} --connect.token-file wide.token");
        server
            .shell
            .start(&format!("piko agent {listener} {} {flags}", blog.addr))
            .line_with("needs the endpoint api")
            .await;
    }
}

#[tokio::test]
async fn a_converted_host_does_not_escape_the_policy_of_its_label() {
    require!("curl", "pebble");
    let server = PublicServer::start().await;
    let shell = &server.shell;
    let service = Service::start("admin").await;
    let file = format!("version: 2\ntunnels: {{a: {{addr: '{}', domain: admin.piko.test}}}}", service.addr);
    let (agent, _) = migrate(&server, "ngrok.yml", &file).await;
    let url = server.url("admin.piko.test");
    assert_only(&server, &url, "admin").await;

    server.add_endpoints("{admin: {access: {allow_ips: [203.0.113.0/24]}}}").await;
    agent.line_with("it needs the endpoint admin").await;
    let flags =
        format!("--connect.url {} --connect.token-file admin-site.token", server.url("agents.piko.test"));
    shell.run("piko token new --key-file agents.key --endpoints admin --out admin-site.token", 0).await;
    let _advised = shell.start(&format!("piko agent http admin {} {flags}", service.addr));
    shell.prints(&format!("curl {url}"), "access_denied").await;
}
