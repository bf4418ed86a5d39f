//! The builder, the handle and its listeners, named through `piko_agent` alone.

use std::fmt::{Debug, Display};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZero;
use std::time::Duration;

#[allow(unused_imports, reason = "these must stay re-exported")]
use piko_agent::config::{
    AccessLogConfig, BindAddr, ByteSize, ConfigSpec, HeaderLists, HumanDuration, InvalidValue, LogConfig,
    LogFormat, Secret, TracesConfig, TracesProtocol, TunnelConfig, UnexpandedSecret,
};
use piko_agent::config::{AgentConfig, ListenerConfig};
use piko_agent::{
    Agent, AgentError, Body, BoxError, Builder, ClientAddr, ClientTlsConfig, Connection, DialError, Event,
    Events, Handle, ListenOptions, Public, Registration, Stream, StreamListener, http_body,
};
#[allow(unused_imports, reason = "these must stay re-exported")]
use piko_agent::{
    BoxIo, Bytes, CancellationToken, EndpointId, Invalid, InvalidEndpoint, Io, Service, SessionError,
    TlsError, Traces, bytes, http, hyper,
};
use tokio::io::{AsyncRead, AsyncWrite};

implements! {
    Builder, Handle, ListenOptions, Registration => [Clone + Debug + Send + Sync];
    Connection => [AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync];
    Events => [Stream<Item = Event> + Debug + Unpin + Send + Sync];
    StreamListener => [Debug + Send + Sync];
    Body => [http_body::Body<Data = Bytes> + Debug + Default + Unpin + Send + Sync];
    ClientAddr => [Copy + Debug + Display + Eq + Send + Sync];
    ListenOptions => [From<&'static str> + From<String> + From<ListenerConfig>];
}

signatures! {
    Agent::builder => fn() -> Builder;
    Builder::start => fn(Builder) -> Result<Handle, AgentError>;
    Handle::events => fn(&Handle) -> Events;
    Registration::endpoint => fn(&Registration) -> &str;
    Registration::url => fn(&Registration) -> Option<String>;
    Registration::public => fn(&Registration) -> Public;
    StreamListener::registration => fn(&StreamListener) -> &Registration;
    Connection::peer_addr => fn(&Connection) -> Option<SocketAddr>;
    ClientAddr::ip => fn(&ClientAddr) -> IpAddr;
    AgentError::code => fn(&AgentError) -> &str;
    DialError::code => fn(&DialError) -> &str;
}

/// Programs spawn these futures, so they must stay `Send`.
fn embed(time: Duration) -> impl Future<Output = Result<(), AgentError>> + Send {
    let builder = Agent::builder().config(AgentConfig::default()).url("").token("").token_file("").tenant("");
    let builder = builder.token_provider(|| async { Ok::<_, BoxError>(String::new()) });
    let builder =
        builder.tls(ClientTlsConfig::default()).ca_file("").tunnels(1).threads(NonZero::<usize>::MIN);
    let builder = builder.connect_timeout(time).grace_period(time).trusted_proxies([""]);
    let options = ListenOptions::tcp("").hosts([""]).remote_port(0).priority(0).allow_ips([""]).timeout(time);
    async move {
        let agent: Handle = builder.connect().await?;
        agent.connected().await?;
        agent.set_token("");
        let _: Option<Event> = agent.events().recv().await;
        let _: Option<Connection> = agent.listen(options).await?.accept().await;
        agent.forward(ListenOptions::http(""), "").await?.close().await;
        agent.serve("", axum::Router::new()).await?.closed().await;
        let _: bool = agent.remove("").await;
        agent.shutdown().await;
        agent.closed().await
    }
}

#[test]
fn start_names_the_invalid_setting() {
    let builder = Agent::builder;
    let cases = [
        (builder().url("localhost:8001"), "connect.url"),
        (builder().tunnels(9), "connect.tunnels"),
        (builder().connect_timeout(Duration::ZERO), "connect.timeout"),
        (builder().grace_period(Duration::ZERO), "grace_period"),
        (builder().token("a\nb"), "connect.token"),
        (builder().token("a").token_file("b"), "connect.token_file"),
        (builder().token("a").token_provider(|| async { Ok("b".into()) }), "token_provider"),
        (builder().trusted_proxies(["lb"]), "trusted_proxies[0]"),
    ];
    for (builder, key) in cases {
        let error = builder.start().expect_err(key);
        assert!(
            error.code() == "invalid_config" && error.to_string().starts_with(&format!("{key}:")),
            "{error}"
        );
    }
}
