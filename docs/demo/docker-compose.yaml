# Three nodes, a load balancer in front of them, Prometheus and Grafana.
# `make image` at the root of the repository makes piko:latest.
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
    networks: [piko]
    # NGINX resolves the nodes' names only at startup.
    depends_on: [piko-1, piko-2, piko-3]
    volumes:
      - ./config/nginx.conf:/etc/nginx/nginx.conf:ro
    ports:
      - "${PROXY_PORT:-8000}:8000"
      - "${UPSTREAM_PORT:-8001}:8001"
      - "${ADMIN_PORT:-8002}:8002"

  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus}
    networks: [piko]
    volumes:
      - ./config/prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../../deploy/alerts:/etc/prometheus/alerts:ro
    ports:
      - "${PROMETHEUS_PORT:-9090}:9090"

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
      - "${GRAFANA_PORT:-3000}:3000"

networks:
  piko:
