# Shared by all demo nodes. Each joins the others by name, and keeps retrying those that are not up yet.
cluster:
  join:
    - piko-1
    - piko-2
    - piko-3
  abort_if_join_fails: false
  # This secret is public. For a real cluster, use `piko cluster secret new` and secret_file.
  # Nodes on more than one machine do not start without a secret.
  secret: the-demo-has-a-secret-that-everyone-knows
proxy:
  # Only NGINX may report a client's address. docker-compose.yaml gives it this one.
  trusted_proxies: [10.213.0.254]
