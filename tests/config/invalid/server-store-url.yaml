# line 3: invalid URL; write it like redis://host:6379
store:
  url: http://localhost:6379
