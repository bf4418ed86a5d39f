# piko plugin test cases.yaml
plugin: token_exchange.wasm
secrets: {client_secret: change-me}
config:
  client_id: piko
  audiences: {app: app-api, billing: billing-api}
backends:
  idp: {body: {access_token: for-the-service, token_type: Bearer, expires_in: 300}}
cases:
  - name: exchanges the client's token
    request: GET /
    endpoint: app
    token: of-ada
    expect:
      headers: {authorization: Bearer for-the-service}
      fetches: [{backend: idp, method: POST, body_contains: subject_token=of-ada}]
  - name: uses the cached token
    request: GET /
    endpoint: app
    token: of-ada
    expect: {headers: {authorization: Bearer for-the-service}, fetches: []}
  - name: makes another exchange for another audience
    request: GET /
    endpoint: billing
    token: of-ada
    expect:
      fetches: [{backend: idp, body_contains: audience=billing-api}]
  - name: passes on the provider's refusal
    request: GET /
    endpoint: app
    token: of-bob
    backends: {idp: {status: 400, body: {error: invalid_target}}}
    expect: {status: 403}
  - name: fails if the provider does
    request: GET /
    endpoint: app
    token: of-bob
    backends: {idp: {error: timeout}}
    expect: {error: plugin_backend_failed}
  - name: rejects a request without a token
    request: GET /
    endpoint: app
    expect: {status: 401, fetches: []}
