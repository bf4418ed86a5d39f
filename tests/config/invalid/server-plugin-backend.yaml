# line 6: set either url or endpoint
plugins:
  - name: auth
    path: builtin:api-key
    backends:
      idp: {url: "http://localhost", endpoint: idp}
