# piko plugin test cases.yaml
plugin: key_or_login.wasm
config:
  keys:
    # This is the digest of `change-me`. Never deploy it.
    - sha256: e2186dbdb1bb4193608605e84f33208765b5693b55edd4f730a719a100eeea6f
      user: nightly-export
      groups: [partners]
cases:
  - name: names the user of a key, and removes the key
    request: GET /
    headers: {x-api-key: change-me}
    expect:
      claims: {sub: nightly-export, groups: [partners]}
      headers: {x-api-key: null, x-piko-auth-user: nightly-export}
  - name: denies a wrong key
    request: GET /
    headers: {x-api-key: wrong}
    expect: {status: 401, body: "invalid API key\n"}
  - name: leaves a request without a key to the other methods
    request: GET /
    expect: {status: 401, headers: {www-authenticate: ApiKey header="x-api-key"}}
