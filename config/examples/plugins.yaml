# Path routing and API keys on one node. Run it from the repository root, where the plugin paths resolve.
proxy:
  # No load balancer is in front of this node, so nobody may report a client's address.
  trusted_proxies: []
plugins:
  - name: routes
    path: builtin:path-router
    config:
      routes:
        - path: /api
          endpoint: api
        - path: /
          endpoint: my-endpoint
  # Runs after routing, because a key may be restricted to some endpoints.
  - name: keys
    path: builtin:api-key
    config:
      keys:
        - key: change-me
          tenant: acme
