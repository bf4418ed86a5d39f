# line 5: connection is set for each connection and cannot be overridden
ports: []
connect:
  headers:
    connection: close
