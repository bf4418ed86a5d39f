# One node on one machine, behind NGINX: every port on loopback, endpoints under one domain.
proxy:
  bind_addr: 127.0.0.1:8000
  domains: [tunnel.example.com]
  # Only NGINX may report a client's address.
  trusted_proxies: [127.0.0.1]
upstream:
  bind_addr: 127.0.0.1:8001
  # NGINX publishes this port, so agents need a token. `piko token key agents.key -a ES256` creates the file.
  auth:
    jwks:
      endpoint: file:///etc/piko/agents.key.jwks.json
admin:
  bind_addr: 127.0.0.1:8002
cluster:
  gossip:
    bind_addr: 127.0.0.1:8003
  peer:
    bind_addr: 127.0.0.1:8004
