# An agent without nodes.
server: {enabled: false}
agent:
  enabled: true
  url: https://upstream.tunnel.example.com
  listeners: [{endpoint_id: web, addr: "web.default.svc:80"}]
