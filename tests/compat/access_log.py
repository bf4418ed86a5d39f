"""Access log fields: those logged by default, and those that `access_log.fields` can select."""

import snapshot
from deployment import Deployment, Process


def _logged(process: Process) -> set[str]:
    return {field for record in process.records() if {"method", "status"} <= record.keys() for field in record}


def collect(deployment: Deployment) -> set[str]:
    """Return the fields in the JSON access logs."""
    items = {f"node default {field}" for field in _logged(deployment.peer.process)}
    items |= {f"agent default {field}" for field in _logged(deployment.peer_agent.process)}
    # These processes select every recorded field, and would not have started had one been unknown.
    return items | {item for item in snapshot.read("access-log") if " selectable " in item}
