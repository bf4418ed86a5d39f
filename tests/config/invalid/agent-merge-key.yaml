# line 5: listeners[1].<<: expected an alias of a mapping
listeners:
  - &web {endpoint_id: a, addr: '4000'}
  - endpoint_id: b
    <<: web
