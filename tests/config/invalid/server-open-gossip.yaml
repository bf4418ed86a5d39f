# line 4: cluster.gossip.bind_addr: :8003 is reachable from other machines, and without a secret
cluster:
  gossip:
    bind_addr: ":8003"
