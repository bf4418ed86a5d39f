# line 3: must have a form like unix:///var/run/docker.sock
discovery:
  docker: {host: /var/run/docker.sock}
