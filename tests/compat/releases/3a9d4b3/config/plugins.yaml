# Routing by path and API keys, on one node. Run from the project's root: paths are relative to where it runs.
plugins:
  - name: routes
    path: plugins/dist/path-router.wasm
    config:
      routes:
        - path: /api
          endpoint: api
        - path: /
          endpoint: my-endpoint
  # After the routes: a key may be good for some endpoints only.
  - name: keys
    path: plugins/dist/api-key.wasm
    config:
      keys:
        - key: change-me
          tenant: acme
