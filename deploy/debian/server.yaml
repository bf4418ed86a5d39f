# Configuration of piko-server.service. As installed, it runs a single node. To list all keys: piko config print server
# Put secrets in server.env, which only root can read. Before a restart: piko config check /etc/piko/server.yaml
# The unit sets data_dir to /var/lib/piko.
proxy:
  # Only a proxy on this machine may report a client's address. List your load balancers, or write [] if there are none.
  trusted_proxies: ["127.0.0.0/8", "::1/128"]
  # domains: [tunnel.example.com]
admin:
  # This port reveals the whole cluster. For health checks or Prometheus on another machine, write ":8002" and set admin.auth.
  bind_addr: 127.0.0.1:8002
# cluster:
#   join: [piko-1.internal, piko-2.internal]    # and PIKO_CLUSTER_SECRET in server.env, the same on every node
