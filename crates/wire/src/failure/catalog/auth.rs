//! Authentication and authorization errors.

use super::entry::{Entry, Owner};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        code: "missing_authorization",
        statuses: &[401],
        owner: Owner::Client,
        meaning: "The request has no bearer token.",
        hint: "Send the token in `Authorization: Bearer TOKEN` or in `x-piko-authorization`.",
    },
    Entry {
        code: "unsupported_auth_type",
        statuses: &[401],
        owner: Owner::Client,
        meaning: "The authorization scheme is not `Bearer`.",
        hint: "Send the token in `Authorization: Bearer TOKEN` or in `x-piko-authorization`.",
    },
    Entry {
        code: "invalid_token",
        statuses: &[401],
        owner: Owner::TokenIssuer,
        meaning: "The token is malformed or not yet valid, or has the wrong key, audience or issuer.",
        hint: "Issue a new token. Compare it with the port's `auth` settings, and check the clocks.",
    },
    Entry {
        code: "expired_token",
        statuses: &[401],
        owner: Owner::TokenIssuer,
        meaning: "The token has expired.",
        hint: "Issue a new token, and check the clocks.",
    },
    Entry {
        code: "revoked_token",
        statuses: &[401],
        owner: Owner::TokenIssuer,
        meaning: "The token has been revoked, by its ID or its subject.",
        hint: "Issue a new token. `piko token revocations` lists what is revoked.",
    },
    Entry {
        code: "unknown_tenant",
        statuses: &[401],
        owner: Owner::TokenIssuer,
        meaning: "An agent named an unknown tenant, or a client sent an `x-piko-tenant-id` that its token does not \
            permit.",
        hint: "For an agent, set `connect.tenant_id` to one of `upstream.tenants`. For a client, list the tenant \
            in the token's `piko.tenants` claim.",
    },
    Entry {
        code: "endpoint_not_permitted",
        statuses: &[403],
        owner: Owner::TokenIssuer,
        meaning: "The token does not list the endpoint or belongs to another tenant. Also returned when a web page \
            requests a TCP connection over WebSocket and its `Origin` is not the requested host. Go Piko's \
            agents get it with status 401, as from Piko's server.",
        hint: "Add the endpoint to the `piko.endpoints` claim, and check `piko.tenant` and the host. A token with \
            unknown keys under `piko` permits nothing.",
    },
    Entry {
        code: "keys_unavailable",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "The keys of `auth.jwks` could not be fetched.",
        hint: "Check that the key server is up. The node logs the reason.",
    },
    Entry {
        code: "login_required",
        statuses: &[401],
        owner: Owner::Service,
        meaning: "The listener requires Basic authentication (`basic_auth`, `--basic-auth-file`), and the \
            credentials are missing or wrong. The agent responds with `WWW-Authenticate: Basic` and does not \
            contact the service.",
        hint: "Check the listener's user name and password. A client that also needs a token must send it in \
            `x-piko-authorization` instead of `Authorization`.",
    },
];
