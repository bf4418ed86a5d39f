# piko plugin test cases.yaml
plugin: {{wasm}}
cases:
  - name: responds to /hello
    request: GET /hello
    expect: {status: 200, body: "hello from {{name}}\n"}
  - name: adds a header to other requests
    request: GET /other?a=b
    headers: {x-a: b}
    endpoint: my-endpoint
    expect: {endpoint: my-endpoint, headers: {x-plugin: {{name}}, x-a: b}}
