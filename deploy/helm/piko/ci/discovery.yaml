# An agent for the Services and Ingresses of two namespaces.
server: {enabled: false}
agent:
  enabled: true
  url: https://upstream.tunnel.example.com
  discovery: {enabled: true, namespaces: [shop, blog], address: tunnel.example.com}
