# line 3: is not a valid address to listen on
ports:
  - addr: somewhere
    endpoint_id: mine
