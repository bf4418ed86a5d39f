# One node on one machine, behind NGINX: every port on loopback, endpoints under one domain.
proxy:
  bind_addr: 127.0.0.1:8000
  domains: [tunnel.example.com]
upstream:
  bind_addr: 127.0.0.1:8001
admin:
  bind_addr: 127.0.0.1:8002
cluster:
  gossip:
    bind_addr: 127.0.0.1:8003
  peer:
    bind_addr: 127.0.0.1:8004
