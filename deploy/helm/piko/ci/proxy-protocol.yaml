# A TCP load balancer that sends the PROXY protocol to both ports.
server:
  proxyProtocol: true
  config:
    proxy: {trusted_proxies: [10.0.8.0/24]}
  tls: {upstream: upstream-tls}
  service: {type: LoadBalancer}
