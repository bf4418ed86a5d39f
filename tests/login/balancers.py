"""The shipped load balancer files, for local ports. Each function returns the command."""

import pathlib
import re

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent


def with_nodes(path, nodes):
    text = "".join(line for line in (ROOT / path).read_text().splitlines(True) if "piko-3" not in line)
    return re.sub(r"piko-(\d):800(\d)", lambda found: f"127.0.0.1:{nodes[int(found[1]) - 1][int(found[2])]}", text)


def nginx(folder, ports, nodes):
    text = with_nodes("docs/demo/config/nginx.conf", nodes)
    text = re.sub(r"listen (?:127\.0\.0\.1:)?800(\d);", lambda found: f"listen 127.0.0.1:{ports[int(found[1])]};", text)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    text = text.replace("\nhttp {", f"\nhttp {{ access_log off; {paths}")
    (folder / "nginx.conf").write_text(f"daemon off; master_process off; pid {folder}/nginx.pid;\n{text}")
    return ["nginx", "-e", "stderr", "-c", folder / "nginx.conf"]


def traefik(folder, ports, nodes):
    (folder / "traefik-routes.yaml").write_text(with_nodes("config/examples/balancers/traefik.yaml", nodes))
    return [
        "traefik",
        f"--providers.file.filename={folder}/traefik-routes.yaml",
        f"--entrypoints.clients.address=127.0.0.1:{ports[0]}",
        f"--entrypoints.agents.address=127.0.0.1:{ports[1]}",
        "--global.checknewversion=false",
    ]


ALL = [nginx, traefik]
