# A StatefulSet of three: run with --config.expand-env, POD_NAME, POD_NAMESPACE and POD_IP from the downward API,
# the secret mounted as a file. `piko` is the headless service.
cluster:
  node_id_prefix: "${POD_NAME}-"
  join: [piko]
  abort_if_join_fails: false
  secret_file: /secrets/cluster
  gossip:
    advertise_addr: "${POD_IP}"
# Inside the cluster, NAME.NAMESPACE.svc and NAME.NAMESPACE are names of the admin port.
admin:
  allowed_hosts: ["*.svc", "piko-admin.${POD_NAMESPACE}"]
# At least one period of the readiness probe (GET /ready on the admin port).
shutdown_delay: 5s
grace_period: 50s
