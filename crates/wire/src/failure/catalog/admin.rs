//! Errors of the admin port.

use super::entry::{Entry, Owner};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        code: "stuck",
        statuses: &[503],
        owner: Owner::Cluster,
        meaning: "Returned by `/ready` and `/health` when a thread has stalled.",
        hint: "Restart the node, and report a bug with its log.",
    },
    Entry {
        code: "unknown_host",
        statuses: &[421],
        owner: Owner::Cluster,
        meaning: "The request's host is not an allowed name of the admin port.",
        hint: "Add the name to `admin.allowed_hosts`.",
    },
    Entry {
        code: "open_port",
        statuses: &[403],
        owner: Owner::Cluster,
        meaning: "The admin port has no authentication, so it rejects admin commands (`POST`).",
        hint: "Set `admin.auth`. To reload without it, send SIGHUP.",
    },
    Entry {
        code: "insufficient_scope",
        statuses: &[403],
        owner: Owner::TokenIssuer,
        meaning: "The admin token has `piko.admin: read` and the request is a command or for an agent's inspector, or \
            the claim has an unknown value. Or the token has no `piko.admin` and was issued for something else: it grants \
            endpoints under a key that another port shares, or has an audience that a port with a provider's keys does \
            not name.",
        hint: "Use a token from `piko token new --admin write`.",
    },
    Entry {
        code: "open_links",
        statuses: &[403],
        owner: Owner::Cluster,
        meaning: "An admin command is for another node, but the cluster has no secret, so anyone could pose as a \
            node and send commands.",
        hint: "Set `cluster.secret`, or send the command to that node's admin port.",
    },
    Entry {
        code: "config_read_only",
        statuses: &[409],
        owner: Owner::Cluster,
        meaning: "A write to `/config` reached a node without `dynamic.store`.",
        hint: "Set `dynamic.store`, or change the node's file or the document at `dynamic.url`.",
    },
    Entry {
        code: "defined_in_file",
        statuses: &[409],
        owner: Owner::Cluster,
        meaning: "A write to `/config` names an endpoint or a tenant that the node's file has.",
        hint: "Change it in the file, or remove it there first.",
    },
    Entry {
        code: "no_such_entry",
        statuses: &[404],
        owner: Owner::Client,
        meaning: "The dynamic document has no such endpoint or tenant. Those of the file are not listed.",
        hint: "See `GET /config`.",
    },
    Entry {
        code: "precondition_failed",
        statuses: &[412],
        owner: Owner::Client,
        meaning: "`If-Match` or `If-None-Match` of a write to `/config` does not hold.",
        hint: "Read the entry again, and repeat the change with its `ETag`.",
    },
    Entry {
        code: "document_too_large",
        statuses: &[413],
        owner: Owner::Client,
        meaning: "A write to `/config` exceeds the limit of an entry or of the document.",
        hint: "The message names the limit. One pattern can replace many equal entries.",
    },
    Entry {
        code: "no_other_node",
        statuses: &[409],
        owner: Owner::Cluster,
        meaning: "Returned to `piko drain` when no other node can take over the agents and clients. Drained nodes do \
            not count.",
        hint: "Check `piko top` or `piko status cluster nodes`. Stop the last node instead of draining it.",
    },
    Entry {
        code: "starting",
        statuses: &[409],
        owner: Owner::Nobody,
        meaning: "Returned to an admin command or query when the node has not joined its cluster yet. `piko drain` also gets \
            it while the node has no keys to verify tokens with.",
        hint: "Retry.",
    },
    Entry {
        code: "no_such_certificate",
        statuses: &[404],
        owner: Owner::Cluster,
        meaning: "Returned to `piko cert renew` when the node orders no certificate for that name.",
        hint: "List the names with `piko status certificates`. To renew a certificate file, replace it.",
    },
    Entry {
        code: "no_such_tunnel",
        statuses: &[404],
        owner: Owner::Cluster,
        meaning: "Returned to `piko tunnels kick` when the node no longer has a tunnel with that ID.",
        hint: "List the current tunnels with `piko tunnels`.",
    },
    Entry {
        code: "too_many_revocations",
        statuses: &[409],
        owner: Owner::Cluster,
        meaning: "Returned to `piko token revoke` when 40,000 revocations are in effect.",
        hint: "Rotate the signing key, which invalidates all of its tokens.",
    },
    Entry {
        code: "not_forwarded",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The request cannot be forwarded to another node. A reload is an example.",
        hint: "Send it to that node's admin port. The response has the details.",
    },
    Entry {
        code: "bad_query",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The query is incomplete.",
        hint: "The response names what is missing.",
    },
    Entry {
        code: "configuration_refused",
        statuses: &[422],
        owner: Owner::Cluster,
        meaning: "Returned to `piko reload` when the configuration is invalid. Nothing was changed.",
        hint: "Run `piko config check`.",
    },
    Entry {
        code: "no_link",
        statuses: &[502],
        owner: Owner::Cluster,
        meaning: "With `--forward`: the link to the target node is down.",
        hint: "Check that port 8004 is open between the nodes.",
    },
    Entry {
        code: "node_timeout",
        statuses: &[504],
        owner: Owner::Cluster,
        meaning: "With `--forward`: the target node did not respond in time.",
        hint: "Check that port 8004 is open between the nodes.",
    },
];
