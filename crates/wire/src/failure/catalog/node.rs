//! Errors caused by a node's limits or state.

use super::entry::{Entry, Owner};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        code: "overloaded",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "The node is at its limit of requests in flight, or the tenant at its share of that, and no slot \
            became free in time. The response has `Retry-After: 1`.",
        hint: "Check `piko_proxy_shed_total` and whether services have slowed down. See \
            `docs/operate/overload.md`.",
    },
    Entry {
        code: "endpoint_overloaded",
        statuses: &[503],
        owner: Owner::Service,
        meaning: "The endpoint is at its limit of requests in flight, and no slot became free in time. The response \
            has `Retry-After: 1`.",
        hint: "Check `piko_proxy_shed_total` and whether the service has slowed down. See \
            `docs/operate/overload.md`.",
    },
    Entry {
        code: "tunnel_overloaded",
        statuses: &[503],
        owner: Owner::Service,
        meaning: "Every tunnel to the endpoint is at its limit of requests in flight (`proxy.limits.per_tunnel`). \
            Or the peer link to its node is, or the tenant has used up its share of that link. The response has `Retry-After: 1`.",
        hint: "Add an agent. Check `piko_proxy_shed_total` and whether the service has slowed down. See \
            `docs/operate/overload.md`.",
    },
    Entry {
        code: "too_many_connections",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "The port is at its connection limit, or the tenant has used up its share of it.",
        hint: "Check `piko_port_cut_total`. See `docs/operate/overload.md`.",
    },
    Entry {
        code: "too_many_connections_of_address",
        statuses: &[429],
        owner: Owner::Cluster,
        meaning: "The client's address has used up its share of the port's connections.",
        hint: "Check `piko_port_cut_total`. See `docs/operate/overload.md`.",
    },
    Entry {
        code: "draining",
        statuses: &[503, 409],
        owner: Owner::Nobody,
        meaning: "The node is shutting down or drained. A client gets 503 with `Retry-After: 1` if the endpoint's \
            agents have left the node, or if the request outlasted the grace period; in that case the service \
            may have processed it. When the last node or agent stops, a GET or HEAD without a response gets 503 \
            after 2 s. A connecting agent gets 503. The admin port responds with 409 during a \
            shutdown, which cannot be undone.",
        hint: "Clients and agents retry on another node. Check that the load balancer probes `/ready`, and that \
            `grace_period` is longer than requests take.",
    },
    Entry {
        code: "plugin_failed",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "A plugin failed, and its `on_error` is `deny`.",
        hint: "Check `plugin` in the access log, `piko status plugins` and `piko_plugin_failures_total`.",
    },
    Entry {
        code: "plugin_backend_failed",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "A plugin could not decide, because one of its backends or the shared store failed, timed out or has \
            `max_waiting` calls waiting. Its `on_error` is `deny`.",
        hint: "Check the node's log, `piko_plugin_fetches_total` and `piko_store_operations_total`.",
    },
    Entry {
        code: "internal",
        statuses: &[500],
        owner: Owner::Cluster,
        meaning: "A bug in Piko.",
        hint: "Report it, with the node's log.",
    },
];
