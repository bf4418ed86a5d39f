# Every node of the demo: joins the others by name. One that is not up yet is looked for until it is.
cluster:
  join:
    - piko-1
    - piko-2
    - piko-3
  abort_if_join_fails: false
  # Of this demo, and in its repository for all to read: one of your own where it matters
  # (openssl rand -base64 32, and secret_file). Nodes beyond one machine do not start without.
  secret: the-demo-has-a-secret-that-everyone-knows
