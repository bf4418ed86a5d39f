//! `piko plugin dev`, with a build command that copies a committed component.

use std::net::SocketAddr;

use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Program, run};

use crate::piko;
use crate::plugins::hooks::component;
use crate::plugins::method_setup::authenticator_path;

async fn printed(dev: &Program, text: &str) {
    eventually(text, || async { dev.log().contains(text).then_some(()) }).await;
}

fn address(dev: &Program) -> SocketAddr {
    dev.log().split("curl http://").nth(1).unwrap().split('/').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_plugin_that_authenticates_is_the_only_method() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cases.yaml"), "plugin: out.wasm").unwrap();
    std::fs::write(dir.path().join("dev.yaml"), "{config: {name: auth}, timeout: 5s}").unwrap();
    let build = format!("--build=cp '{}' out.wasm", authenticator_path().display());
    let args = ["plugin", "dev", dir.path().to_str().unwrap(), "--port=0", &build];
    let dev = Program::start(piko(), &args.map(String::from));
    printed(&dev, "loaded version 1").await;

    assert_eq!(get(address(&dev), "/", &[]).await.unwrap().status, 401);
    let response = get(address(&dev), "/", &[("x-auth", r#"allow {"sub": "ada"}"#)]).await.unwrap();
    assert!(response.text().contains(r#""x-piko-auth-user": "ada""#), "{}", response.text());
}

#[tokio::test]
async fn rebuilds_on_change_and_keeps_the_old_version_on_failure() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    let build = |name| format!("cp '{}' out.wasm", component(name).display());
    write("build.sh", &build("api-key"));
    write("cases.yaml", "plugin: out.wasm");
    write("dev.yaml", "config: {keys: [{key: first, tenant: acme}]}");
    let args = ["plugin", "dev", dir.path().to_str().unwrap(), "--port=0", "--build=sh build.sh"];
    let mut dev = Program::start(piko(), &args.map(String::from));
    printed(&dev, "loaded version 1").await;
    let log = dev.log();
    assert!(!log.contains("weakened a guard"), "{log}");
    let addr = address(&dev);
    let with_key = |key| async move { get(addr, "/a", &[("x-api-key", key)]).await.unwrap() };

    assert_eq!(with_key("wrong").await.status, 401);
    printed(&dev, "GET /a -> 401, the plugin responded").await;
    assert!(with_key("first").await.text().contains(r#""x-tenant": "acme""#));
    printed(&dev, "GET /a -> 200, forwarded to app").await;

    write("dev.yaml", "config: {keys: [{key: second, tenant: acme}]}");
    printed(&dev, "loaded version 2").await;
    assert_eq!(with_key("first").await.status, 401);

    write("build.sh", "echo junk > out.wasm; echo 'syntax error' >&2; exit 1");
    printed(&dev, "keeping version 2").await;
    assert!(dev.log().contains("syntax error"));
    assert_eq!(with_key("second").await.status, 200);

    write("build.sh", &build("maintenance"));
    printed(&dev, "loaded version 3").await;
    assert_eq!(with_key("second").await.status, 503);

    write("dev.yaml", "confg: {}");
    printed(&dev, "dev.yaml: unknown field `confg`").await;
    dev.signal("INT");
    assert!(dev.ended("the command exits").await.success());
}

#[test]
fn a_directory_without_a_project_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(piko(), &["plugin", "dev", dir.path().to_str().unwrap()]);
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("pass --build"));
}

#[test]
fn build_names_a_missing_rust_target_before_it_compiles() {
    piko_test_support::require!("cargo", "rustc");
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(".cargo")).unwrap();
    std::fs::write(dir.path().join(".cargo/config.toml"), "[build]\ntarget = \"wasm32-wali-linux-musl\"\n")
        .unwrap();
    std::fs::write(dir.path().join("Cargo.toml"), "").unwrap();
    let output = run(piko(), &["plugin", "build", dir.path().to_str().unwrap(), "--wasm=out.wasm"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("rustup target add wasm32-wali-linux-musl"), "{errors}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "");
}
