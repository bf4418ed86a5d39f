# What tests/plugins/templates cannot check over HTTP/1.1: the boundaries of chunks, and trailers.
plugin: hello.wasm
cases:
  - name: transforms a request
    request: POST /upload-stream
    chunks: [ab, cd]
    expect: {request_body: ABCD}
  - name: transforms a response and its trailers
    request: GET /download-stream
    response:
      chunks: [ab, cd, e]
      trailers: {x-old: a}
      expect: {body: ABCDE, trailers: {x-size: 5 1, x-old: null}}
