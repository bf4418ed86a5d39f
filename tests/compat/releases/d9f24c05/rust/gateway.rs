//! The frozen types of `piko-gateway` in release 0.3.0, as a program may list them. Never edit this file: if it does not
//! compile, neither does that program.

#![allow(deprecated, reason = "released names stay guarded after a rename")]

use piko_gateway::config;

fn any<T>() -> T {
    unreachable!("only type-checked")
}

fn struct_literals() {
    let _ = config::BasicAuthConfig { file: any(), realm: any() };
    let _ = config::CertificateConfig { cert: any(), key: any() };
    let _ = config::ClientCertConfig { ca_file: any(), names: any() };
    let _ = config::CorsConfig {
        origins: any(),
        methods: any(),
        headers: any(),
        expose: any(),
        credentials: any(),
        max_age: any(),
    };
    let _ =
        piko_gateway::LocalAddrs { proxy: any(), upstream: any(), admin: any(), gossip: any(), peer: any() };
    let _ = config::LoginRuleConfig { name: any(), claims: any() };
    let _ = config::RateLimitConfig { requests: any(), per: any(), burst: any(), by: any(), enforce: any() };
    let _ = piko_gateway::ReloadReport { loaded_plugins: any(), needs_restart: any() };
    let _ = config::RespondConfig { status: any(), body: any(), headers: any() };
    let _ = config::RouteConfig {
        path: any(),
        methods: any(),
        public: any(),
        endpoint: any(),
        strip_prefix: any(),
        redirect: any(),
        respond: any(),
    };
    let _ = piko_gateway::Step { rule: any(), result: any(), detail: any() };
    let _ = config::TenantConfig { id: any(), auth: any() };
    let _ = piko_plugin_host::ReloadCounts { loaded: any(), total: any() };
    let _ = piko_wire::EndpointKey { tenant: any(), endpoint: any() };
    let _ = piko_wire::InvalidNode;
}

fn acme_challenge(value: config::AcmeChallenge) {
    use config::AcmeChallenge as T;
    match value {
        T::TlsAlpn01 | T::Http01 | T::Dns01 => {}
    }
}

fn affinity(value: config::Affinity) {
    use config::Affinity as T;
    match value {
        T::Cookie(_) | T::Header(_) | T::ClientIp => {}
    }
}

fn claim_value(value: config::ClaimValue) {
    use config::ClaimValue as T;
    match value {
        T::Text(_) | T::Integer(_) | T::Boolean(_) => {}
    }
}

fn endpoint_protocol(value: config::EndpointProtocol) {
    use config::EndpointProtocol as T;
    match value {
        T::Http | T::Tcp | T::Any => {}
    }
}

fn event_type(value: config::EventType) {
    use config::EventType as T;
    match value {
        T::EndpointOnline
        | T::EndpointOffline
        | T::AgentConnected
        | T::AgentDisconnected
        | T::TokenRevoked
        | T::CertificateIssued
        | T::CertificateFailed => {}
    }
}

fn order(value: piko_gateway::Order) {
    use piko_gateway::Order as T;
    match value {
        T::Reload(_) => {}
    }
}

fn rate_limit_key(value: config::RateLimitKey) {
    use config::RateLimitKey as T;
    match value {
        T::Address | T::Identity | T::Endpoint | T::Header(_) => {}
    }
}

fn request_ids(value: config::RequestIds) {
    use config::RequestIds as T;
    match value {
        T::Take | T::Make | T::Pass => {}
    }
}

fn start_error(value: piko_gateway::StartError) {
    use piko_gateway::StartError as T;
    match value {
        T::Bind { key: _, addr: _, source: _ }
        | T::Serve(_)
        | T::Opens(_)
        | T::Secret { key: _, source: _ }
        | T::Id(_)
        | T::Key(_)
        | T::Tls(_)
        | T::Pages(_)
        | T::Setting(_)
        | T::Plugin(_)
        | T::Cluster(_) => {}
    }
}

fn tls_mode(value: config::TlsMode) {
    use config::TlsMode as T;
    match value {
        T::Passthrough | T::Terminate => {}
    }
}

fn underscore_headers(value: config::UnderscoreHeaders) {
    use config::UnderscoreHeaders as T;
    match value {
        T::Drop | T::Pass | T::Reject => {}
    }
}

fn host_error(value: piko_plugin_host::HostError) {
    use piko_plugin_host::HostError as T;
    match value {
        T::Engine(_)
        | T::Cache { path: _, source: _ }
        | T::Plugin { index: _, name: _, path: _, source: _ } => {}
    }
}

fn isolation(value: piko_plugin_host::Isolation) {
    use piko_plugin_host::Isolation as T;
    match value {
        T::Pooled | T::PerRequest => {}
    }
}

fn load_error(value: piko_plugin_host::LoadError) {
    use piko_plugin_host::LoadError as T;
    match value {
        T::Read(_)
        | T::UnknownBuiltin(_)
        | T::Remote(_)
        | T::Grant(_)
        | T::NoHooks
        | T::TooLarge(_)
        | T::Digest { want: _, got: _ }
        | T::NotWasm
        | T::CoreModule
        | T::Compile(_)
        | T::Import { name: _, hint: _ }
        | T::World { missing: _, exports: _ }
        | T::Link(_)
        | T::Refused(_)
        | T::Init(_) => {}
    }
}

fn on_error(value: piko_plugin_host::OnError) {
    use piko_plugin_host::OnError as T;
    match value {
        T::Deny | T::Allow => {}
    }
}

fn store_on_error(value: piko_store::OnError) {
    use piko_store::OnError as T;
    match value {
        T::Deny | T::Allow => {}
    }
}
