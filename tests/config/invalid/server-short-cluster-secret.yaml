# line 3: cluster.secret: has 12 bytes; use 16 bytes or more
cluster:
  secret: twelve bytes
