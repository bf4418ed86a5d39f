# line 4: cluster.join: 10.0.0.2 is not a loopback address, and without a secret
cluster:
  secret: ""
  join: [10.0.0.2]
