"""The tables of docs/reliability.md."""

#: The cases of each section. The last one has all others.
SECTIONS = {
    "Services": {"service_dead", "service_hangs", "service_500", "kill_service"},
    "Agents": {"freeze_agent", "kill_agent", "replace_agent", "affinity", "ports_kill_agent"},
    "Nodes and links": {
        *("freeze_node", "freeze_sole_node", "cut_link", "many_endpoints", "reconnect_storm"),
        *("kill_node", "kill_sole_node", "kill_behind_nginx", "ports_kill_node"),
    },
    "Partial clusters": {"wrong_secret", "starting_node", "revoke_unreachable", "agent_across_cut"},
    "Sessions": {
        *("outage_one_node", "outage_behind_nginx", "resume_one_node", "resume_behind_nginx", "resume_behind_haproxy"),
        *("posts_one_node", "posts_five_nodes"),
    },
    "Restarts and reloads": {
        *("drain_with_streams", "rolling", "reloads", "rotate_secret"),
        *("restart_only_node", "restart_with_long_polls", "restart_with_many_agents"),
    },
    "Balancing": {
        *("rebalance_behind_nginx", "rebalance_behind_haproxy"),
        *("second_tunnel_behind_nginx", "second_tunnel_behind_haproxy"),
    },
    "Clients and backends": set(),
}
COLUMNS = ["Fault", "Pass criterion", "Piko", "NGINX", "HAProxy"]


def section_of(name):
    return next((title for title, names in SECTIONS.items() if name in names), list(SECTIONS)[-1])


def table(rows):
    """Leaves out the columns that no row fills."""
    filled = [n for n in range(len(COLUMNS)) if any(row[n] for row in rows)]
    lines = ["| " + " | ".join(row[n].replace("|", "\\|") for n in filled) + " |" for row in [COLUMNS, *rows]]
    return "\n".join([lines[0], "|---" * len(filled) + "|", *lines[1:]])


def published_rows(text):
    """The rows of `sections`, by their first cell."""
    lines = (line[2:-2].split(" | ") for line in text.splitlines() if line.startswith("| "))
    return {row[0]: [cell.replace("\\|", "|") for cell in row] + [""] * (len(COLUMNS) - len(row)) for row in lines}


def sections(rows_by_case):
    grouped = {title: [row for name, row in rows_by_case.items() if section_of(name) == title] for title in SECTIONS}
    return "\n\n".join(f"## {title}\n\n{table(rows)}" for title, rows in grouped.items() if rows)
