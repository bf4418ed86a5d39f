//! Errors caused by endpoint policies.

use super::entry::{Entry, Owner};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        code: "unauthenticated",
        statuses: &[401],
        owner: Owner::Client,
        meaning: "The endpoint's `access.any_of`, or its listener's login, needs a credential, and the request has \
            no valid one.",
        hint: "Log in with a browser, or send a credential. `piko explain` lists the methods.",
    },
    Entry {
        code: "access_denied",
        statuses: &[403],
        owner: Owner::Client,
        meaning: "An IP list or a claim rule does not allow the client.",
        hint: "Check `rule` in the access log, or run `piko explain` with `--client-ip`. Behind a load \
            balancer, check `proxy.trusted_proxies`. If the node did not believe the client's address, the JSON body \
            has a `hint` that says why.",
    },
    Entry {
        code: "login_failed",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "A step of a login has expired, was tampered with, came from another browser or was refused by \
            the provider.",
        hint: "Open the original URL again. If it persists, check that all nodes have the same \
            `cluster.secret`, and search their logs for the request ID.",
    },
    Entry {
        code: "identity_provider_unavailable",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "The OpenID Connect provider is unreachable, or its response is invalid.",
        hint: "Check the node's log and `proxy.logins`.",
    },
    Entry {
        code: "auth_service_unavailable",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "The `forward_auth` service is unreachable, timed out or responded with 5xx.",
        hint: "Check the node's log and the service.",
    },
    Entry {
        code: "rate_limited",
        statuses: &[429],
        owner: Owner::Client,
        meaning: "The endpoint's `rate_limit` is exceeded.",
        hint: "Wait as long as `Retry-After` says. `rule` in the access log names the limit.",
    },
    Entry {
        code: "store_unavailable",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "A rate limit needs the shared store, which is down, and `store.on_error` is `deny`.",
        hint: "Check the node's log and the store. See `docs/operate/store.md`.",
    },
    Entry {
        code: "policy_unavailable",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "The endpoint is closed: its dynamic entry or its tenant's is invalid, `dynamic.required` demands an \
            entry that it lacks, or the node has not loaded the document yet.",
        hint: "See `piko status config`, and `docs/guides/configuration-api.md`.",
    },
    Entry {
        code: "ambiguous_path",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The endpoint has `routes`, and servers could read the path in ways that select different ones.",
        hint: "Normalize the path in the client, or move such values to the query.",
    },
];
