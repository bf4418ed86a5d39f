# `server` configures the nodes and `agent` an agent. Either can be installed alone.

image:
  # Build it with `make image` and push it to your registry.
  repository: piko
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# The user and group of all pods. "" leaves them to the cluster, as OpenShift requires.
userId: 65534

# The secret that authenticates and encrypts traffic between nodes.
clusterSecret:
  # An existing Secret. If empty, the chart generates one at the first install and keeps it, even after an uninstall. Set
  # this with GitOps tools, which render without cluster access and would generate a new secret each time.
  existingSecret: ""
  key: cluster

server:
  enabled: true
  replicas: 3
  # Any key of config/server.yaml. Overrides the chart's values (cluster, admin.allowed_hosts). Shutdown times are set below.
  # Put secrets in env, not here.
  # The chart defaults proxy.trusted_proxies to [], so X-Forwarded-* headers are replaced. Behind an Ingress or a Gateway, list
  # the addresses of its pods to keep the client's address and scheme: {proxy: {trusted_proxies: [10.244.8.0/24]}}.
  config: {}
  # Container environment, in Kubernetes format. Reference secrets like this:
  # - name: PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY
  #   valueFrom: {secretKeyRef: {name: piko-keys, key: agents}}
  env: []
  # Secrets of type kubernetes.io/tls, one per port. Renewals need no restart. For this chart's agent, the `upstream`
  # certificate must include the name RELEASE-public (or set agent.config.connect.tls.server_name).
  tls:
    proxy: ""
    upstream: ""
  # Seconds. At least one period of the readiness probe.
  shutdownDelaySeconds: 5
  # Seconds that a stopping node waits for requests to finish and agents to move.
  gracePeriodSeconds: 50
  # The Service for the proxy and upstream (8001) ports. It also gets the ports of config.proxy: redirect_bind_addr,
  # endpoints.NAME.port and ports.range.
  service:
    type: ClusterIP
    # The Service's port for the proxy. ACME's TLS-ALPN-01 challenge needs 443.
    proxyPort: 8000
    # The Service's port for config.proxy.redirect_bind_addr. ACME's HTTP-01 challenge needs 80.
    redirectPort: 80
    # Protocols of config.proxy.ports.range: TCP, UDP or both. With both, UDP gets a second Service, RELEASE-public-udp.
    rangeProtocols: [TCP]
    annotations: {}
    # For LoadBalancer and NodePort. Local preserves the client's address; Cluster (Kubernetes' default) replaces it with that
    # of a Kubernetes node.
    externalTrafficPolicy: ""
  # Expect a PROXY protocol header on both ports of the Service. Requires config.proxy.trusted_proxies; connections from those
  # addresses without the header are closed.
  proxyProtocol: false
  # Probes need no token, because the chart sets `admin.open_probes`. With `admin.tls`, they need the scheme HTTPS.
  probes:
    scheme: HTTP
    httpHeaders: []
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  # Restricts the gossip and peer ports to the nodes. Requires a network plugin that enforces policies.
  networkPolicy:
    enabled: true
  autoscaling:
    enabled: false
    minReplicas: 3
    maxReplicas: 9
    # Percentage of the CPU request. Set upstream.rebalance to move agents to new nodes.
    targetCPUUtilizationPercentage: 60
  # Requires the Prometheus Operator. Without it, use the annotations below.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
    # With admin.auth: a Secret in this namespace that holds a token (piko token new --admin read), such as
    # {credentials: {name: piko-scrape, key: token}}.
    authorization: {}
  # The alerts of deploy/alerts, for the Prometheus Operator.
  prometheusRule:
    enabled: false
    labels: {}
  podAnnotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "8002"
  # A memory limit must be at least 128Mi: deriving the cluster key takes 64 MiB at startup.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  # For compiled plugins.
  cacheSize: 512Mi
  # A PersistentVolumeClaim per node for data_dir. Without it, revocations survive a rolling update but not the loss of all
  # pods at once. Kubernetes cannot change this on an existing StatefulSet: see docs/guides/kubernetes.md.
  # Required with config.proxy.acme.
  persistence:
    enabled: false
    size: 1Gi
    # Empty: the cluster's default class.
    storageClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  # For mounting plugins from an image or a volume.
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
  # Publish LoadBalancer Services and Ingresses: see docs/guides/kubernetes-services.md.
  discovery:
    enabled: false
    # Their loadBalancerClass and ingressClassName. The chart creates the IngressClass, so each release needs its own.
    class: piko
    # The namespaces that the agent watches and has access to. Empty: all.
    namespaces: []
    # The nodes' public host name or IP address, for status.loadBalancer. Empty: the host of url.
    address: ""
  # Other keys of config/agent.yaml.
  config: {}
  # A Secret with the agent's token.
  tokenSecret:
    name: ""
    key: token
  env: []
  # Seconds that a stopping agent waits for requests to finish.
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
  # For mounting files, such as the CA certificates in config.connect.tls.root_cas.
  extraVolumes: []
  extraVolumeMounts: []
