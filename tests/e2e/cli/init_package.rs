//! `piko init` on the files of the Debian package. tests/package runs the result under systemd.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Output;

use piko_test_support::program::run;
use tempfile::TempDir;

use crate::piko;

const CONFIG: &str = include_str!("../../../deploy/debian/server.yaml");
const ENVIRONMENT: &str = include_str!("../../../deploy/debian/server.env");

fn init(config: &str, environment: &str) -> (TempDir, Output) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("server.yaml"), config).unwrap();
    std::fs::write(dir.path().join("server.env"), environment).unwrap();
    let flag = format!("--dir={}", dir.path().display());
    let output = run(piko(), &["init", "--domain=piko.test", "--email=ops@piko.test", &flag]);
    (dir, output)
}

fn read(dir: &TempDir, name: &str) -> String {
    std::fs::read_to_string(dir.path().join(name)).unwrap()
}

#[test]
fn the_service_needs_no_file_that_only_root_can_read() {
    let (dir, output) = init(CONFIG, ENVIRONMENT);
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(
        printed.contains("systemctl restart piko-server") && printed.contains("--expires 365d"),
        "{printed}"
    );
    let config = read(&dir, "server.yaml");
    let environment = read(&dir, "server.env");
    assert!(config.contains("agents.piko.test") && !config.contains("secret_file"), "{config}");
    assert!(environment.strip_prefix(ENVIRONMENT).unwrap().starts_with("\nPIKO_CLUSTER_SECRET="));
    assert_eq!(std::fs::metadata(dir.path().join("server.env")).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(
        run(piko(), &["config", "check", dir.path().join("server.yaml").to_str().unwrap()]).status.success()
    );
}

#[test]
fn the_file_of_an_earlier_package_is_filled_in() {
    let (dir, output) = init("# Configuration of piko-server.service.\n#\n# proxy:\n", ENVIRONMENT);
    assert!(output.status.success(), "{output:?}");
    assert!(read(&dir, "server.yaml").contains("agents.piko.test"));
}

#[test]
fn settings_and_secrets_of_the_operator_are_kept() {
    let environment = "PIKO_CLUSTER_SECRET=the secret of this cluster\n";
    let (dir, output) = init(CONFIG, environment);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(read(&dir, "server.env"), environment);
    let added = format!("{CONFIG}log: {{level: debug}}\n");
    let changed = CONFIG.replace("127.0.0.0/8", "192.0.2.1");
    for config in [added, changed, "# My notes.\n".to_owned()] {
        let (dir, output) = init(&config, ENVIRONMENT);
        assert!(!output.status.success());
        assert_eq!((read(&dir, "server.yaml"), read(&dir, "server.env").as_str()), (config, ENVIRONMENT));
    }
}
