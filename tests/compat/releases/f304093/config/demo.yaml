# Every node of the demo: joins the others by name. One that is not up yet is looked for until it is.
cluster:
  join:
    - piko-1
    - piko-2
    - piko-3
  abort_if_join_fails: false
