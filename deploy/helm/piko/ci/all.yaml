# Enables every option of the chart, for tools/chart.
image: {repository: registry.example.com/piko, tag: "1.2.3", pullPolicy: Always}
imagePullSecrets: [{name: pull}]
server:
  config:
    proxy: {domains: [tunnel.example.com]}
    upstream: {auth: {jwks: {endpoint: "https://keys.example.com/set.json"}}}
  env:
    - name: PIKO_PROXY_AUTH_HMAC_SECRET_KEY
      valueFrom: {secretKeyRef: {name: piko-keys, key: clients}}
  tls: {proxy: proxy-tls, upstream: upstream-tls}
  service: {type: LoadBalancer, externalTrafficPolicy: Local, annotations: {example.com/kind: internal}}
  probes: {scheme: HTTPS, httpHeaders: [{name: host, value: localhost}]}
  persistence: {enabled: true, size: 2Gi, storageClassName: fast}
  autoscaling: {enabled: true}
  serviceMonitor:
    enabled: true
    labels: {release: prometheus}
    authorization: {credentials: {name: piko-scrape, key: token}}
  prometheusRule: {enabled: true, labels: {release: prometheus}}
  nodeSelector: {disk: ssd}
  tolerations: [{key: edge, operator: Exists}]
  affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: []}}
  priorityClassName: high
  extraVolumes: [{name: plugins, configMap: {name: plugins}}]
  extraVolumeMounts: [{name: plugins, mountPath: /plugins}]
agent:
  enabled: true
  listeners: [{endpoint_id: web, addr: "web.default.svc:80"}]
  config: {log: {level: debug}, connect: {tls: {root_cas: /roots/ca.crt}}}
  tokenSecret: {name: agent-token}
  env: [{name: HTTPS_PROXY, value: "http://proxy.example.com:3128"}]
  nodeSelector: {disk: ssd}
  tolerations: [{key: edge, operator: Exists}]
  priorityClassName: high
  extraVolumes: [{name: roots, secret: {secretName: upstream-tls, items: [{key: ca.crt, path: ca.crt}]}}]
  extraVolumeMounts: [{name: roots, mountPath: /roots, readOnly: true}]
