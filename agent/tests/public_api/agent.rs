//! Items at the crate root and in `checkup`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::num::NonZero;
use std::time::Duration;

use http::StatusCode;
use piko_agent::checkup::{self, ReachedNode, ShownTls, Trouble};
use piko_agent::config::{AgentConfig, ConnectConfig, ForwardConfig, Listener, Transport};
use piko_agent::{Agent, AgentError, DialError, Dialer, Event, Forwarder, NodeId, Public, advice};
use piko_net::tls::{ClientTlsConfig, TlsError};
use piko_telemetry::traces::Traces;
use piko_tunnel::SessionError;
use piko_tunnel::io::BoxIo;
use piko_units::Invalid;
use piko_wire::EndpointId;
use tokio_util::sync::CancellationToken;

fields! {
    Public { url: Option<String>, proxy: Option<String> }
    ReachedNode { node_id: NodeId, node_version: Option<String>, addr: SocketAddr }
    ShownTls { version: Option<String>, alpn: Option<String>, chain: Vec<Vec<u8>> }
    Trouble { code: &'static str, words: &'static str, cure: &'static str }
}

variants! {
    Event {
        Connected { node_id: NodeId, public: BTreeMap<String, Public> },
        Failed { reason: String, tries: u32, pause: Duration },
        Disconnected { reason: String },
    }
    AgentError {
        NoListeners,
        NoPorts,
        Config(Invalid),
        Service(String),
        TokenFile(io::Error),
        Tls(TlsError),
        ServiceTls { endpoint: String, source: TlsError },
        Bind { key: String, addr: String, source: io::Error },
        Threads(io::Error),
        Dial(DialError),
        Session(SessionError),
        Refused { code: String, message: String },
        ConnectTimeout { within: Duration, last: String },
        TokenProvider(String),
        DuplicateListener(EndpointId),
        Closed,
    }
    DialError {
        Url(String),
        Connect(String, io::Error),
        Late(String, Duration),
        Certificate(String, io::Error),
        Http(String, hyper::Error),
        Refused { status: StatusCode, message: String, by_node: bool, forwards: bool, code: Option<String> },
    }
}

implements! {
    Event => [Clone + Debug + Send + Sync];
    Public => [Clone + Debug + Default + Eq + Send + Sync];
    AgentError, DialError => [Error + Send + Sync];
    ReachedNode, ShownTls, Trouble => [Debug + Send + Sync];
}

implements! {
    Agent, Dialer, Forwarder => [Send];
    AgentError => [From<TlsError> + From<DialError> + From<SessionError>];
}

signatures! {
    Agent::new => fn(AgentConfig) -> Result<Agent, AgentError>;
    Agent::with_threads => fn(AgentConfig, NonZero<usize>, &Traces) -> Result<Agent, AgentError>;
    Agent::inspector => fn(&Agent) -> Option<SocketAddr>;
    Agent::listeners => fn(&Agent) -> &[Listener];
    AgentError::is_config => fn(&AgentError) -> bool;
    AgentError::is_not_permitted => fn(&AgentError) -> bool;
    AgentError::is_unreachable => fn(&AgentError) -> bool;
    DialError::is_retryable => fn(&DialError) -> bool;
    Dialer::new => fn(&ConnectConfig) -> Result<Dialer, AgentError>;
    Forwarder::ports => fn(&Forwarder) -> Vec<(SocketAddr, EndpointId)>;
    advice => fn(&(dyn Error + 'static)) -> &'static str;
    checkup::proxy => fn(&ConnectConfig) -> Result<Option<String>, AgentError>;
}

/// Embedders spawn the agent, so its future must stay `Send + 'static`.
fn spawn_agent(agent: Agent, shutdown: CancellationToken) -> tokio::task::JoinHandle<Result<(), AgentError>> {
    tokio::spawn(agent.run(shutdown, |_: Event| {}))
}

async fn dial(dialer: &Dialer, endpoint: &EndpointId) -> Result<BoxIo, AgentError> {
    dialer.dial(endpoint).await
}

async fn forward(config: &ForwardConfig, shutdown: CancellationToken) {
    let bound: Result<Forwarder, AgentError> = Forwarder::bind(config).await;
    if let Ok(forwarder) = bound {
        forwarder.run(shutdown).await;
    }
}

async fn diagnose(connect: &ConnectConfig, addr: SocketAddr, tls: &ClientTlsConfig, listener: &Listener) {
    let _node: Result<ReachedNode, AgentError> = checkup::reach(connect, Transport::Auto).await;
    let _tls: io::Result<ShownTls> = checkup::tls(addr, "example.com", tls).await;
    let _service: Result<(), Trouble> = checkup::service(listener).await;
}

#[tokio::test]
async fn an_agent_without_listeners_is_a_configuration_error() {
    let error = Agent::new(AgentConfig::default()).err().expect("there is no listener");
    assert!(matches!(error, AgentError::NoListeners), "{error:?}");
    assert!(error.is_config());
}

#[test]
fn constructors_validate_the_whole_configuration() {
    let mut config = AgentConfig { endpoints: vec!["web/8000".into()], ..AgentConfig::default() };
    config.connect.tunnels = 0;
    for error in [Dialer::new(&config.connect).err(), Agent::new(config).err()] {
        assert!(matches!(&error, Some(AgentError::Config(e)) if e.key == "connect.tunnels"), "{error:?}");
    }
}
