# line 6: set exactly one of file, env and value
plugins:
  - name: auth
    path: builtin:api-key
    secrets:
      key: {env: KEY, file: key.txt}
