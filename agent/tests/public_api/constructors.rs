//! What the constructors accept: everything that worked with release 3a9d4b3 and is safe.

use piko_agent::config::{AgentConfig, ByteSize, ConfigSpec as _, HumanDuration, PortConfig};
use piko_agent::{Agent, AgentError, Dialer};

signatures! {
    PortConfig::new => fn(String, &'static str) -> PortConfig;
}

fn config(edit: fn(&mut AgentConfig)) -> AgentConfig {
    let mut config = AgentConfig { endpoints: vec!["web/8000".into()], ..AgentConfig::default() };
    edit(&mut config);
    config
}

#[test]
fn constructors_accept_what_only_a_file_may_not_have() {
    let edits: [fn(&mut AgentConfig); 7] = [
        |config| config.grace_period = HumanDuration::secs(0),
        |config| config.connect.tunnels = 9,
        |config| {
            config.connect.token = String::from("unused").into();
            config.connect.token_file =
                Some(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/public_api/token").into());
        },
        |config| config.connect.tls.cert = Some("unused.pem".into()),
        |config| config.log.level = "trace".into(),
        |config| config.traces.sample_ratio = 2.0,
        |config| (config.inspect.nodes, config.inspect.max_body) = (true, ByteSize(32 << 20)),
    ];
    for config in edits.map(config) {
        let key = config.validate().expect_err("a file may not have it").key;
        assert!(Dialer::new(&config.connect).is_ok() && Agent::new(config).is_ok(), "{key}");
    }
}

#[test]
fn an_agent_rejects_what_is_unsafe_or_cannot_work() {
    let edits: [(fn(&mut AgentConfig), &str); 5] = [
        (|config| config.inspect.bind_addr = ":0".parse().ok(), "inspect.bind_addr"),
        (|config| (config.inspect.nodes, config.inspect.show_secrets) = (true, true), "inspect.show_secrets"),
        (|config| config.tunnel.stream_window = ByteSize(1 << 31), "tunnel.stream_window"),
        (|config| config.connect.timeout = HumanDuration::secs(0), "connect.timeout"),
        (|config| config.access_log.sample_one_in = 0, "access_log.sample_one_in"),
    ];
    for (edit, key) in edits {
        let error = Agent::new(config(edit)).err();
        assert!(matches!(&error, Some(AgentError::Config(e)) if e.key.ends_with(key)), "{key}: {error:?}");
    }
}
