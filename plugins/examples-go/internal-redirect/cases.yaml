# piko plugin test cases.yaml
plugin: internal_redirect.wasm
max_body: 1MiB
config: {targets: [files, primary]}
cases:
  - name: passes an ordinary response, without the control headers
    request: GET /
    endpoint: app
    headers: {x-redirect-endpoint: files}
    responses:
      - request: {endpoint: app, headers: {x-redirect-endpoint: null}}
        headers: {x-redirect-path: /private}
        expect: {status: 200, headers: {x-redirect-path: null}}
  - name: sends the same request to the target
    request: POST /notes?a=b
    endpoint: app
    body: hello
    responses:
      - {status: 409, headers: {x-redirect-endpoint: primary}}
      - request: {endpoint: primary, method: POST, path: /notes?a=b, body: hello}
        status: 201
        expect: {status: 201, headers: {x-redirect-endpoint: null}}
  - name: changes the path
    request: GET /download/7
    endpoint: app
    responses:
      - headers: {x-redirect-endpoint: files, x-redirect-path: /blobs/7f3a}
      - {request: {endpoint: files, path: /blobs/7f3a}, body: contents, expect: {body: contents}}
  - name: refuses a target that is not listed
    request: GET /
    endpoint: app
    responses:
      - headers: {x-redirect-endpoint: admin}
        expect: {status: 502, headers: {x-redirect-endpoint: null}}
  - name: refuses two targets
    request: GET /
    endpoint: app
    responses:
      - {headers: {x-redirect-endpoint: [files, primary]}, expect: {status: 502}}
  - name: ends a loop
    request: GET /
    endpoint: app
    responses:
      - headers: {x-redirect-endpoint: files}
      - headers: {x-redirect-endpoint: primary}
      - headers: {x-redirect-endpoint: files}
      - headers: {x-redirect-endpoint: primary}
      - headers: {x-redirect-endpoint: files}
        expect: {status: 502, headers: {x-redirect-endpoint: null}}
