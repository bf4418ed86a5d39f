//! A node with the variables and credentials that its systemd unit gives it, while its configuration changes.

use piko_test_support::program::Node;

use super::config_input::WorkDir;
use crate::piko;

const SWAPPED: &str = "cluster: {secret_file: new.secret, accepted_secret_file: old.secret}";

fn with_secrets(config: &str) -> WorkDir {
    let dir = WorkDir::with(&[("server.yaml", config)]);
    for name in ["old", "new"] {
        assert_eq!(dir.run(&format!("cluster secret new {name}.secret"), &[]).code, Some(0));
    }
    dir
}

fn path(dir: &WorkDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

fn start(dir: &WorkDir, variables: &[(&str, String)]) -> Node {
    Node::start_with(piko(), &[], &[&format!("--config.path={}", path(dir, "server.yaml"))], variables)
}

/// The IDs of the secret and of the accepted one.
async fn secret_ids(node: Node) -> [String; 2] {
    node.ready().await;
    let status = node.status("/status/config").await;
    ["secret_id", "accepted_secret_id"].map(|name| status["nodes"][0][name].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn an_installed_unit_follows_a_rotation() {
    let dir = with_secrets("cluster: {secret_file: old.secret, accepted_secret_file: new.secret}");
    let unit = dir.run("service install server --config.path server.yaml --print", &[]).stdout;
    assert!(!unit.contains("PIKO_CLUSTER"), "{unit}");
    // The files are moved, since the service could not read them where they are.
    std::fs::create_dir(dir.path().join("credentials")).unwrap();
    for line in unit.lines().filter_map(|line| line.strip_prefix("LoadCredential=")) {
        let (name, source) = line.split_once(':').unwrap();
        std::fs::rename(source, dir.path().join("credentials").join(name)).unwrap();
    }
    let variables = [("CREDENTIALS_DIRECTORY", path(&dir, "credentials"))];
    let [old, new] = secret_ids(start(&dir, &variables)).await;

    dir.write("server.yaml", SWAPPED);
    assert_eq!(secret_ids(start(&dir, &variables)).await, [new, old]);

    dir.write("server.yaml", "cluster: {secret_file: third.secret}");
    assert_eq!(start(&dir, &variables).program.ended("the node stops").await.code(), Some(78));
}

#[tokio::test]
async fn a_variable_that_undoes_a_rotation_stops_the_node() {
    let dir = with_secrets(SWAPPED);
    let mut node = start(&dir, &[("PIKO_CLUSTER_SECRET_FILE", path(&dir, "old.secret"))]);
    assert_eq!(node.program.ended("the node stops").await.code(), Some(78));
    assert!(node.program.output().contains("`piko service install server` again"));
}

#[tokio::test]
async fn other_overridden_paths_get_a_warning() {
    let dir = with_secrets("{cluster: {secret_file: new.secret}, data_dir: /srv/piko}");
    let variables =
        [("PIKO_CLUSTER_SECRET_FILE", path(&dir, "old.secret")), ("PIKO_DATA_DIR", path(&dir, "data"))];
    let node = start(&dir, &variables);
    node.ready().await;
    node.program.line_with("data_dir: has no effect").await;
    node.program.line_with("cluster.secret_file: has no effect").await;
    let installed = dir.run("service install server --config.path server.yaml --unit-dir .", &[]);
    assert!(installed.stdout.contains("warning: data_dir: has no effect"), "{installed:?}");
}
