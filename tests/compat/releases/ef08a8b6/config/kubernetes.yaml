# For a StatefulSet of three nodes. Run with --config.expand-env, set POD_NAME, POD_NAMESPACE and POD_IP from the downward
# API, and mount the secret as a file. `piko` is a headless Service and `piko-join` one with a cluster IP. Both
# publish addresses that are not ready.
cluster:
  node_id: "${POD_NAME}"
  join: [piko]
  join_balancer: piko-join
  abort_if_join_fails: true
  secret_file: /secrets/cluster
  gossip:
    advertise_addr: "${POD_IP}"
  peer:
    advertise_addr: "${POD_IP}"
# Every pod has a private address, and so has every external client after source NAT: trust none of them.
# Behind an Ingress or a Gateway, list the addresses of its pods to keep the client's address and scheme.
proxy:
  trusted_proxies: []
# Allow the in-cluster names NAME.NAMESPACE.svc and NAME.NAMESPACE on the admin port.
admin:
  allowed_hosts: ["*.svc", "piko-admin.${POD_NAMESPACE}"]
  # With admin.auth, the probes then need no token.
  open_probes: true
data_dir: /var/lib/piko
# At least one period of the readiness probe (GET /ready on the admin port).
shutdown_delay: 5s
grace_period: 50s
