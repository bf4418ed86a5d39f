# Certificates from ACME, and public TCP and UDP ports.
server:
  config:
    proxy:
      domains: [tunnel.example.com]
      agent_host: agents.example.com
      acme: {email: ops@example.com}
      redirect_bind_addr: ":8080"
      ports: {range: 15000-15001}
      endpoints:
        db: {port: 5432}
        dns: {port: 53, udp: true}
  service: {type: LoadBalancer, externalTrafficPolicy: Local, proxyPort: 443, rangeProtocols: [TCP, UDP]}
  persistence: {enabled: true}
