# A StatefulSet of three: run with --config.expand-env, POD_NAME and POD_IP from the downward API, the
# secret mounted as a file. `piko` is the headless service.
cluster:
  node_id_prefix: "${POD_NAME}-"
  join: [piko]
  abort_if_join_fails: false
  secret_file: /secrets/cluster
  gossip:
    advertise_addr: "${POD_IP}"
# At least one period of the readiness probe (GET /ready on the admin port).
shutdown_delay: 5s
grace_period: 50s
