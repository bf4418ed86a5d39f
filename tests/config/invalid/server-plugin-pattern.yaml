# line 5: plugins[0].endpoints[1]: "app,shop" matches no endpoint
plugins:
  - name: keys
    path: builtin:api-key
    endpoints: ["acme/*", "app,shop"]
