//! The examples of docs/guides/plugin-cookbook.md. Each module is a complete plugin, which a feature selects.

#[cfg(any(test, feature = "ab-test"))]
mod ab_test;
#[cfg(any(test, feature = "allow-list"))]
mod allow_list;
#[cfg(any(test, feature = "audit"))]
mod audit;
#[cfg(any(test, feature = "ban"))]
mod ban;
#[cfg(any(test, feature = "basic-auth"))]
mod basic_auth;
#[cfg(any(test, feature = "block-list"))]
mod block_list;
#[cfg(any(test, feature = "claim-router"))]
mod claim_router;
#[cfg(any(test, feature = "client-cert"))]
mod client_cert;
#[cfg(any(test, feature = "cors"))]
mod cors;
#[cfg(any(test, feature = "error-format"))]
mod error_format;
#[cfg(any(test, feature = "fallback"))]
mod fallback;
#[cfg(any(test, feature = "geo-ip"))]
mod geo_ip;
#[cfg(any(test, feature = "llm-rewrite"))]
mod llm_rewrite;
#[cfg(any(test, feature = "mcp-sessions"))]
mod mcp_sessions;
#[cfg(any(test, feature = "mirror"))]
mod mirror;
#[cfg(any(test, feature = "oidc"))]
mod oidc;
#[cfg(any(test, feature = "opa"))]
mod opa;
#[cfg(any(test, feature = "quota"))]
mod quota;
#[cfg(any(test, feature = "response-cache"))]
mod response_cache;
#[cfg(any(test, feature = "tcp-router"))]
mod tcp_router;
#[cfg(any(test, feature = "token-count"))]
mod token_count;
#[cfg(any(test, feature = "wake"))]
mod wake;
