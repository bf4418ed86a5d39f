# Configuration of piko-server.service. Left empty, it runs a single node. To list all keys: piko config print server
# Put secrets in server.env, which only root can read. Before a restart: piko config check /etc/piko/server.yaml
# The unit sets data_dir to /var/lib/piko.
#
# cluster:
#   join: [piko-1.internal, piko-2.internal]    # and PIKO_CLUSTER_SECRET in server.env, the same on every node
# proxy:
#   domains: [tunnel.example.com]
