# piko plugin test cases.yaml
plugin: signed_identity.wasm
config: {issuer: "https://piko.example.com"}
files: {jwks: test-jwks.json}
secrets:
  # This key is published with the example. Never deploy it.
  key: |
    -----BEGIN PRIVATE KEY-----
    MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgmu6nFUXxFPmNCgOW
    zimt/Ent7/rbGCjVABjhTPnBAw6hRANCAASU+LYbcDvDqXeXJzd3i47EKzA59i7F
    hWEDkZNN8MFnwioaR8crH9piRE7SQL8N6wjYdXbotRCPT2ryRtXfK7du
    -----END PRIVATE KEY-----
cases:
  - name: serves the public keys
    request: GET /.well-known/identity/jwks.json
    expect: {status: 200, headers: {content-type: application/json}}
  - name: removes an identity that the client supplies
    request: GET /
    endpoint: app
    headers: {x-identity: [forged, too]}
    expect: {headers: {x-identity: null}}
  - name: forwards the request of a token's subject
    request: GET /
    endpoint: app
    claims: {sub: ada}
    expect: {endpoint: app}
