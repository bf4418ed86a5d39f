# piko plugin test cases.yaml
plugin: session_cookie.wasm
secrets:
  # This key is published with the example. Never deploy it.
  key: cHVibGlzaGVkIHdpdGggdGhlIFBpa28gZXhhbXBsZS4
config:
  claim: plan
  routes: {free: shared, pro: dedicated}
cases:
  - name: routes by the claim
    request: GET /
    endpoint: app
    headers:
      cookie: session=eyJhbGciOiAiZGlyIiwgImVuYyI6ICJBMjU2R0NNIn0..fbE7oRCx8-VGfOZK.hCk6uih16mMJmK7XOe-tghluUphGuYciqREhWjV--Ly-VA.4PdLs2fXsp2oPjWfeQiSmg
    expect: {endpoint: dedicated}
  - name: joins the parts of a large cookie
    request: GET /
    endpoint: app
    headers:
      cookie:
        - session.0=eyJhbGciOiAiZGlyIiwgImVuYyI6ICJBMjU2R0NNIn0..owFz48zbvSN3X3X1.AVdqGvEz
        - session.1=k0gC9NTDYRpE44t_ee5XdivAj4o9urdn-D6StvM.w_E6IV_wSQW4gsgzv-VPZg
    expect: {endpoint: shared}
  - name: rejects a plan that has no route
    request: GET /
    endpoint: app
    headers:
      cookie: session=eyJhbGciOiAiZGlyIiwgImVuYyI6ICJBMjU2R0NNIn0..kI5TknjdJdn4QLm2.brckmxCoHZIoXW462mJRH2vNHGU3fKRSliBCDGlMpeLnlF2W.Uaf-3nW_f_y1DjQBJG6zOQ
    expect: {status: 403}
  - name: rejects an expired session
    request: GET /
    endpoint: app
    headers:
      cookie: session=eyJhbGciOiAiZGlyIiwgImVuYyI6ICJBMjU2R0NNIn0..ehjJV5MaTTvEzKZW.0zMs5SbJwA8k_QEuWgBkxWgVh5lyTr7t1w.SBO_Z7SzxqL3nRcGQ6KVgw
    expect: {status: 401}
  - name: rejects a session with another key
    request: GET /
    endpoint: app
    headers:
      cookie: session=eyJhbGciOiAiZGlyIiwgImVuYyI6ICJBMjU2R0NNIn0..1hdw3g3WSG1EfX8R.lRFEokfJSkaeSdCKSRquhXgaN1PtH4_vpUs1h4ftgJH5MA.lLELxeQfeuu8gZIjx1V_4A
    expect: {status: 401}
  - name: rejects a request without a session
    request: GET /
    endpoint: app
    expect: {status: 401}
