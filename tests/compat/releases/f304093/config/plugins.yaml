# API keys and routing by path, on one node. Run from the project's root: paths are relative to where it runs.
plugins:
  - name: keys
    path: plugins/dist/api-key.wasm
    config:
      keys:
        - key: change-me
          tenant: acme
  - name: routes
    path: plugins/dist/path-router.wasm
    config:
      routes:
        - path: /api
          endpoint: api
        - path: /
          endpoint: my-endpoint
