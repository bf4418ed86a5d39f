# line 3: cluster.node_id: must be at most 64 letters, digits and - _ .
cluster:
  node_id: a node
