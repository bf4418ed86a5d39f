# line 6: url must not contain credentials
plugins:
  - name: auth
    path: builtin:api-key
    backends:
      idp: {url: "http://user:password@localhost"}
