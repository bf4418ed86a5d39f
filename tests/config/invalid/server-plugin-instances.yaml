# line 2: plugins: max_instances add up to 8589934590
plugins:
  - {name: keys, path: "builtin:api-key", max_instances: 4294967295}
  - {name: paths, path: "builtin:path-router", max_instances: 4294967295}
