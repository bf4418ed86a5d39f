# Three nodes, a load balancer in front of them, Prometheus and Grafana.
# `make image` at the root of the repository makes piko:latest.
# The demo has no keys, so it publishes its ports only on loopback.
x-node: &node
  image: piko:latest
  networks: [piko]
  # A node writes only compiled plugins.
  read_only: true
  tmpfs: ["/var/cache/piko:uid=65534,gid=65534,mode=0700"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Longer than a node's shutdown (grace_period plus a few seconds), so that Docker does not abort requests in flight.
  stop_grace_period: 75s
  volumes:
    - ./config/piko.yaml:/etc/piko.yaml:ro

services:
  piko-1:
    <<: *node
    hostname: piko-1
    command: server --config.path /etc/piko.yaml --cluster.node-id-prefix piko-1-

  piko-2:
    <<: *node
    hostname: piko-2
    command: server --config.path /etc/piko.yaml --cluster.node-id-prefix piko-2-

  piko-3:
    <<: *node
    hostname: piko-3
    command: server --config.path /etc/piko.yaml --cluster.node-id-prefix piko-3-

  load-balancer:
    image: ${NGINX_IMAGE:-nginx:stable}
    networks:
      piko:
        # The nodes trust only this address: see trusted_proxies in config/piko.yaml.
        ipv4_address: 10.213.0.254
    # NGINX resolves the nodes' names only at startup.
    depends_on: [piko-1, piko-2, piko-3]
    volumes:
      - ./config/nginx.conf:/etc/nginx/nginx.conf:ro
      - ./config/nginx-admin.conf:/etc/nginx/compose/admin.conf:ro
    ports:
      - "127.0.0.1:${PROXY_PORT:-8000}:8000"
      - "127.0.0.1:${UPSTREAM_PORT:-8001}:8001"
      - "127.0.0.1:${ADMIN_PORT:-8002}:8002"

  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus}
    networks: [piko]
    volumes:
      - ./config/prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../../deploy/alerts:/etc/prometheus/alerts:ro
    ports:
      - "127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"

  grafana:
    image: grafana/grafana
    networks: [piko]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
    volumes:
      - ./config/grafana/datasources:/etc/grafana/provisioning/datasources:ro
      - ./config/grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../../deploy/dashboards:/var/lib/grafana/dashboards:ro
    ports:
      - "127.0.0.1:${GRAFANA_PORT:-3000}:3000"

networks:
  piko:
    # A fixed address needs a fixed subnet. This one is outside the ranges that Docker assigns by itself.
    ipam:
      config:
        - subnet: 10.213.0.0/24
