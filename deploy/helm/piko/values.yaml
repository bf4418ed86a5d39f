# Values of the Piko chart. `server` is the cluster of nodes, `agent` an agent in this cluster; either can be installed alone.

image:
  # Made by `make image`; push it to a registry of yours.
  repository: piko
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The secret that nodes know each other by.
clusterSecret:
  # A Secret of yours. Empty: the chart makes one at the first install and keeps it, also when the release is removed. With
  # GitOps, which renders without asking the cluster, name one of yours: else each rendering makes another.
  existingSecret: ""
  key: cluster

server:
  enabled: true
  replicas: 3
  # Keys of config/server.yaml as they are; they win over the chart's (cluster, admin.allowed_hosts). Times to leave are below.
  # Secrets do not belong here: see env.
  # The chart defaults proxy.trusted_proxies to [], so X-Forwarded-* headers are replaced. Behind an Ingress or a Gateway, list
  # the addresses of its pods to keep the client's address and scheme: {proxy: {trusted_proxies: [10.244.8.0/24]}}.
  config: {}
  # Environment of the container, as Kubernetes has it. Secrets by reference:
  # - name: PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY
  #   valueFrom: {secretKeyRef: {name: piko-keys, key: agents}}
  env: []
  # Secrets of type kubernetes.io/tls for TLS on a port. A renewed one is taken without a restart. That of `upstream` has to
  # name RELEASE-public where this chart's agent connects (or set agent.config.connect.tls.server_name).
  tls:
    proxy: ""
    upstream: ""
  # Seconds. At least one period of the readiness probe.
  shutdownDelaySeconds: 5
  # Seconds that requests and agents have to end, once a node leaves.
  gracePeriodSeconds: 50
  # In front of the proxy (8000) and the upstream port (8001).
  service:
    type: ClusterIP
    annotations: {}
    # For LoadBalancer and NodePort. Local preserves the client's address; Cluster (Kubernetes' default) replaces it with that
    # of a Kubernetes node.
    externalTrafficPolicy: ""
  # Expect a PROXY protocol header on both ports of the Service. Requires config.proxy.trusted_proxies; connections from those
  # addresses without the header are closed.
  proxyProtocol: false
  # With `admin.auth`, probes and Prometheus need a token; with `admin.tls`, scheme HTTPS.
  probes:
    scheme: HTTP
    httpHeaders: []
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  # Keeps gossip and peer ports for the nodes. Needs a network plugin that enforces policies.
  networkPolicy:
    enabled: true
  autoscaling:
    enabled: false
    minReplicas: 3
    maxReplicas: 9
    # Of the CPU request. Agents move to new nodes by themselves where upstream.rebalance is set.
    targetCPUUtilizationPercentage: 60
  # Needs the Prometheus Operator. Without: the annotations below.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
    # Where admin.auth asks for tokens: a Secret of this namespace with one (piko token new --admin), and its key in there, as
    # {credentials: {name: piko-scrape, key: token}}.
    authorization: {}
  # The alerts of deploy/alerts, for the Prometheus Operator.
  prometheusRule:
    enabled: false
    labels: {}
  podAnnotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "8002"
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  # For compiled plugins.
  cacheSize: 512Mi
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  # Plugins from an image or a volume of yours.
  extraVolumes: []
  extraVolumeMounts: []

agent:
  enabled: false
  replicas: 2
  # Empty: the nodes of this release.
  url: ""
  # - endpoint_id: my-endpoint
  #   addr: my-service.default.svc:80
  listeners: []
  # Other keys of config/agent.yaml.
  config: {}
  # A Secret with the agent's token.
  tokenSecret:
    name: ""
    key: token
  env: []
  # Seconds that requests have to end.
  gracePeriodSeconds: 60
  podAnnotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "5000"
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  # Files of yours: the roots that config.connect.tls.root_cas names, for one.
  extraVolumes: []
  extraVolumeMounts: []
