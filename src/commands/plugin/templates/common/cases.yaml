# piko plugin test cases.yaml
plugin: {{wasm}}
config: {greeting: hi}
backends:
  users: {status: 200, body: '{"name": "alice"}'}
cases:
  - name: responds to /hello
    request: GET /hello
    expect: {status: 200, body: "hi from {{name}}\n"}
  - name: forwards an anonymous request
    request: GET /other?a=b
    headers: {x-user: admin}
    endpoint: app
    expect: {endpoint: app, headers: {x-plugin: {{name}}, x-user: null}}
  - name: names the user of a valid token
    request: GET /account
    headers: {authorization: Bearer valid}
    expect: {headers: {x-user: alice}}
  - name: rejects an invalid token
    request: GET /account
    headers: {authorization: Bearer expired}
    backends:
      users: {status: 401}
    expect: {status: 401}
