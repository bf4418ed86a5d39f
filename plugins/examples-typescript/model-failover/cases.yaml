# piko plugin test cases.yaml
plugin: model_failover.wasm
max_body: 1MiB
secrets: {first: change-me-1, second: change-me-2}
config:
  providers:
    - {endpoint: first, path: /v1/chat/completions, model: large}
    - {endpoint: second, path: /openai/v1/chat/completions, model: small}
cases:
  - name: gives each provider its own key, path and model
    request: POST /v1/chat/completions
    endpoint: llm
    headers: {authorization: Bearer of-the-client}
    body: {model: any, messages: []}
    responses:
      - request:
          endpoint: first
          path: /v1/chat/completions
          headers: {authorization: Bearer change-me-1}
          body: {model: large, messages: []}
        status: 429
      - request:
          endpoint: second
          path: /openai/v1/chat/completions
          headers: {authorization: Bearer change-me-2}
          body: {model: small, messages: []}
        expect: {status: 200}
  - name: skips a provider that is offline, and passes on the last one's error
    request: POST /v1/chat/completions
    endpoint: llm
    body: {messages: []}
    responses:
      - error: no_upstream
      - {request: {endpoint: second}, status: 503, expect: {status: 503}}
  - name: does not repeat a request that the provider rejects
    request: POST /v1/chat/completions
    endpoint: llm
    body: {messages: []}
    responses:
      - {status: 400, expect: {status: 400}}
  - name: rejects a body that is not an object
    request: POST /v1/chat/completions
    body: "[]"
    expect: {status: 400}
  - name: keeps the rest of the API closed
    request: GET /v1/files
    expect: {status: 404}
