# By example, the cases.yaml that `piko plugin new --example` writes.
ab-test:
  config: {a: shop-v1, b: shop-v2, percent_b: 100}
  cases: [{request: GET /, expect: {endpoint: shop-v2}}]
allow-list:
  config: {networks: [127.0.0.0/8]}
  cases: [{request: GET /, client_ip: 192.0.2.1, expect: {status: 403}}]
audit:
  backends: {audit: {status: 204}}
  cases: [{request: GET /, expect: {fetches: [{backend: audit, method: POST}]}}]
ban:
  config: {failures: 1, window: 15m}
  now: 1700000000
  cases:
    - {request: GET /, rejected: {status: 401, error: login_required}, expect: {status: 401}}
    - {request: GET /, expect: {status: 429}}
basic-auth:
  secrets: {ada: change-me}
  cases:
    - {request: GET /, expect: {status: 401}}
    - {request: GET /, headers: {authorization: Basic YWRhOmNoYW5nZS1tZQ==}}
block-list:
  backends: {list: {body: 192.0.2.1}}
  cases: [{tick: true}, {request: GET /, client_ip: 192.0.2.1, expect: {status: 403}}]
claim-router:
  config: {claim: plan, routes: {free: shared, pro: dedicated}}
  cases: [{request: GET /, claims: {plan: pro}, expect: {endpoint: dedicated}}]
client-cert:
  config: {allow: [device-7]}
  cases: [{request: GET /, client_certificate: {dns_names: [device-7]}, expect: {headers: {x-client-name: device-7}}}]
cors:
  config: {origins: ["https://app.example.com"]}
  cases:
    - request: GET /
      headers: {origin: "https://app.example.com"}
      expect: {response_headers: {access-control-allow-origin: "https://app.example.com"}}
error-format:
  cases:
    - request: GET /
      rejected: {status: 403, error: access_denied}
      expect: {status: 403, headers: {content-type: application/problem+json}}
fallback:
  config: {to: [api-standby]}
  cases: [{request: GET /, endpoint: api, expect: {fallbacks: [api-standby]}}]
geo-ip:
  files: {geo: countries.csv}
  cases: [{request: GET /, client_ip: 192.0.2.1, expect: {headers: {x-country: DE}}}]
llm-rewrite:
  config: {model: house-large}
  max_body: 4MiB
  cases:
    - request: POST /v1/chat/completions
      response:
        headers: {content-type: text/event-stream}
        chunks: ['data: {"model"', ":1}\n\n"]
        expect: {body: "data: {\"model\":\"house-large\"}\n\n"}
mcp-sessions:
  cases:
    - {request: POST /mcp, headers: {mcp-session-id: 0123abcd.s1}, expect: {headers: {mcp-session-id: s1}}}
    - {request: POST /mcp, headers: {mcp-session-id: s1}, expect: {status: 404}}
mirror:
  backends: {shadow: {status: 200}}
  cases: [{request: GET /, expect: {fetches: [{backend: shadow}]}}]
oidc:
  config:
    issuer: https://id.example.com
    authorize_url: https://id.example.com/oauth2/authorize
    client_id: piko
    origin: https://app.example.com
  backends: {token: {status: 400}}
  secrets: {client_secret: change-me}
  cases: [{request: GET /, headers: {accept: text/html}, expect: {status: 302}}]
opa:
  backends: {opa: {body: {result: false}}}
  cases: [{request: GET /, expect: {status: 403}}]
quota:
  config: {limit: 1, window: 1m}
  now: 1700000000
  cases: [{request: GET /}, {request: GET /, expect: {status: 429}}]
response-cache:
  config: {ttl: 1m}
  cases:
    - {request: GET /, endpoint: app, response: {headers: {cache-control: public, content-length: "5"}, body: hello}}
    - {request: GET /, endpoint: app, expect: {status: 200, body: hello}}
    - {request: GET /, endpoint: app, claims: {sub: ada}, expect: {endpoint: app}}
tcp-router:
  config: {to: [db-primary, db-standby]}
  live: [db-standby]
  cases: [{connect: db, expect: {endpoint: db-standby}}]
token-count:
  cases: [{request: POST /v1/chat/completions, response: {body: {usage: {total_tokens: 42}}}}]
wake:
  backends: {scaler: {status: 204}}
  live: [app]
  cases: [{request: GET /, endpoint: app, expect: {fetches: []}}]
