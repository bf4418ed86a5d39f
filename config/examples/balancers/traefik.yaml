# Traefik 3 in front of three nodes: clients on 8000, agents on 8001.
# This is the dynamic configuration. Save it as piko.yaml, because Traefik takes a file named traefik.yaml for the static
# one. Pass the static configuration as arguments:
#   --providers.file.filename=piko.yaml
#   --entrypoints.clients.address=:8000 --entrypoints.agents.address=:8001
#   --entrypoints.clients.transport.respondingTimeouts.readTimeout=0    else uploads end after 60 s
#   --entrypoints.agents.transport.respondingTimeouts.readTimeout=0
#   --entrypoints.clients.http.sanitizePath=false                       else /a//b becomes /a/b
#   --entrypoints.clients.http.encodeQuerySemicolons=true               else ?a=1;b becomes ?a=1&b
# Traefik cannot forward a semicolon in a query unchanged: with this option the service receives %3B.
# Keep sanitizePath enabled if you add routers or middlewares that match on the path.
# By default, Traefik passes Host and upgrades, streams bodies, and replaces X-Real-IP and some X-Forwarded-* headers.
http:
  routers:
    clients:
      entryPoints: [clients]
      rule: PathPrefix(`/`)
      middlewares: [discard-forwarding-headers]
      service: proxy
    agents:
      entryPoints: [agents]
      rule: PathPrefix(`/`)
      service: upstream
  middlewares:
    # The nodes trust these too, so a client's must not pass. Traefik cannot remove headers by prefix:
    # add any other X-Forwarded-* header that your services read.
    discard-forwarding-headers:
      headers:
        customRequestHeaders:
          Forwarded: ""
          X-Forwarded-Path: ""
          X-Forwarded-Scheme: ""
          X-Forwarded-Protocol: ""
          X-Forwarded-Ssl: ""
          X-Forwarded-User: ""
          X-Forwarded-Email: ""
          X-Forwarded-Groups: ""
          X-Forwarded-Preferred-Username: ""
          X-Forwarded-Access-Token: ""
          X-Forwarded-Authorization: ""
          X-Forwarded-Client-Cert: ""
  services:
    proxy:
      loadBalancer:
        passHostHeader: true
        responseForwarding: {flushInterval: -1ms}
        servers:
          - url: http://piko-1:8000
          - url: http://piko-2:8000
          - url: http://piko-3:8000
    upstream:
      loadBalancer:
        servers:
          - url: http://piko-1:8001
          - url: http://piko-2:8001
          - url: http://piko-3:8001
