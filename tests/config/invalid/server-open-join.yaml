# line 3: cluster.join: piko-1 is not a loopback address, and without a secret
cluster:
  join: [piko-1]
