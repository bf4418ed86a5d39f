//! The frozen types of `piko-agent` in release 0.3.0, as a program may list them. Never edit this file: if it does not
//! compile, neither does that program.

#![allow(deprecated, reason = "released names stay guarded after a rename")]

use piko_agent::{checkup, config};

fn any<T>() -> T {
    unreachable!("only type-checked")
}

fn struct_literals() {
    let _ = piko_agent::ClientAddr(any());
    let _ = config::Health {
        question: any(),
        interval: any(),
        timeout: any(),
        healthy_after: any(),
        unhealthy_after: any(),
    };
    let _ = config::HttpAddr { scheme: any(), place: any(), prefix: any() };
    let _ = config::Listener {
        endpoint: any(),
        service: any(),
        udp: any(),
        hosts: any(),
        remote_port: any(),
        proxy_protocol: any(),
        timeout: any(),
        access_log: any(),
        http_client: any(),
        tls: any(),
        host: any(),
        rewrite_responses: any(),
        upgrades: any(),
        basic_auth: any(),
        allow_ips: any(),
        logins: any(),
        routes: any(),
        priority: any(),
        health: any(),
    };
    let _ = config::LoginConfig { name: any(), allow_emails: any() };
    let _ = config::Port { addr: any(), endpoint: any(), udp: any() };
    let _ = config::PortConfig { addr: any(), endpoint_id: any(), udp: any() };
    let _ = checkup::ReachedNode { node_id: any(), node_version: any(), addr: any() };
    let _ = config::Route { path: any(), service: any(), host: any(), strip_prefix: any() };
    let _ = config::RouteConfig { path: any(), addr: any(), strip_prefix: any() };
    let _ = checkup::ShownTls { version: any(), alpn: any(), chain: any() };
    let _ = checkup::Trouble { code: any(), words: any(), cure: any() };
    let _ = piko_telemetry::traces::Context { trace: any(), span: any(), sampled: any() };
    let _ = piko_telemetry::traces::Event { name: any(), at: any(), attributes: any() };
    let _ = piko_telemetry::traces::Parent { span: any(), remote: any() };
    let _ = piko_telemetry::traces::Span {
        context: any(),
        parent: any(),
        kind: any(),
        name: any(),
        start: any(),
        end: any(),
        attributes: any(),
        events: any(),
        failure: any(),
    };
    let _ = config::ByteSize(any());
    let _ = config::UnexpandedSecret;
}

fn agent_error(value: piko_agent::AgentError) {
    use piko_agent::AgentError as T;
    match value {
        T::NoListeners
        | T::NoPorts
        | T::Config(_)
        | T::Service(_)
        | T::TokenFile(_)
        | T::Tls(_)
        | T::ServiceTls { endpoint: _, source: _ }
        | T::Bind { key: _, addr: _, source: _ }
        | T::Threads(_)
        | T::Dial(_)
        | T::Session(_)
        | T::Refused { code: _, message: _ }
        | T::ConnectTimeout { within: _, last: _ }
        | T::TokenProvider(_)
        | T::DuplicateListener(_)
        | T::Closed => {}
    }
}

fn dial_error(value: piko_agent::DialError) {
    use piko_agent::DialError as T;
    match value {
        T::Url(_)
        | T::Connect(_, _)
        | T::Late(_, _)
        | T::Certificate(_, _)
        | T::Http(_, _)
        | T::Refused { status: _, message: _, by_node: _, forwards: _, code: _ } => {}
    }
}

fn event(value: piko_agent::Event) {
    use piko_agent::Event as T;
    match value {
        T::Connected { node_id: _, public: _ }
        | T::Failed { reason: _, tries: _, pause: _ }
        | T::Disconnected { reason: _ } => {}
    }
}

fn host_header(value: config::HostHeader) {
    use config::HostHeader as T;
    match value {
        T::Keep | T::Service | T::Name(_) => {}
    }
}

fn http_scheme(value: config::HttpScheme) {
    use config::HttpScheme as T;
    match value {
        T::Http | T::Https | T::H2c => {}
    }
}

fn place(value: config::Place) {
    use config::Place as T;
    match value {
        T::Tcp { host: _, port: _ } | T::Unix(_) => {}
    }
}

fn protocol(value: config::Protocol) {
    use config::Protocol as T;
    match value {
        T::Http | T::Tcp => {}
    }
}

fn question(value: config::Question) {
    use config::Question as T;
    match value {
        T::Http(_, _, _) | T::Tcp => {}
    }
}

fn service_addr(value: config::ServiceAddr) {
    use config::ServiceAddr as T;
    match value {
        T::Http(_) | T::Tcp(_) => {}
    }
}

fn transport(value: config::Transport) {
    use config::Transport as T;
    match value {
        T::Auto | T::Upgrade | T::Websocket => {}
    }
}

fn proxy_protocol(value: config::ProxyProtocol) {
    use config::ProxyProtocol as T;
    match value {
        T::V1 | T::V2 => {}
    }
}

fn tls_error(value: piko_agent::TlsError) {
    use piko_agent::TlsError as T;
    match value {
        T::File { path: _, message: _ } | T::Pair(_) => {}
    }
}

fn kind(value: piko_telemetry::traces::Kind) {
    use piko_telemetry::traces::Kind as T;
    match value {
        T::Server | T::Client => {}
    }
}

fn log_format(value: config::LogFormat) {
    use config::LogFormat as T;
    match value {
        T::Auto | T::Text | T::Json | T::Logfmt => {}
    }
}

fn side(value: piko_telemetry::access_log::Side) {
    use piko_telemetry::access_log::Side as T;
    match value {
        T::Node | T::Agent => {}
    }
}

fn traces_protocol(value: config::TracesProtocol) {
    use config::TracesProtocol as T;
    match value {
        T::Grpc | T::Http => {}
    }
}

fn value(value: piko_telemetry::traces::Value) {
    use piko_telemetry::traces::Value as T;
    match value {
        T::Text(_) | T::Number(_) => {}
    }
}

fn session_error(value: piko_agent::SessionError) {
    use piko_agent::SessionError as T;
    match value {
        T::HandshakeTimeout(_)
        | T::Closed
        | T::Dead(_)
        | T::NotControl(_)
        | T::ControlRefused(_)
        | T::ControlTooLong(_)
        | T::ControlMalformed(_)
        | T::ControlStuck(_)
        | T::Http2(_) => {}
    }
}

fn invalid_endpoint(value: piko_agent::InvalidEndpoint) {
    use piko_agent::InvalidEndpoint as T;
    match value {
        T::Empty | T::TooLong(_) | T::Character(_) => {}
    }
}
