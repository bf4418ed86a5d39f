# piko plugin test cases.yaml
plugin: waf.wasm
max_body: 128B
timeout: 5s
memory: 128MiB
config: |
  SecRule REQUEST_FILENAME "@streq /editor" "id:1000,phase:1,pass,nolog,ctl:ruleRemoveByTag=attack-xss"
cases:
  - name: forwards an ordinary request
    request: GET /search?q=shoes
    headers: {host: shop.example.com}
  - name: blocks a script in the query
    request: GET /search?q=%3Cscript%3Ealert(1)%3C/script%3E
    headers: {host: shop.example.com}
    expect: {status: 403, log_fields: {waf_rule: "949110"}}
  - name: applies the operator's exclusions
    request: GET /editor?q=%3Cscript%3E
    headers: {host: shop.example.com}
  - name: blocks SQL injection in a form
    request: POST /login
    headers: {host: shop.example.com, content-type: application/x-www-form-urlencoded}
    body: user=admin'+OR+1=1--
    expect: {status: 403}
  - name: rejects JSON that is complete and malformed
    request: POST /notes
    headers: {host: shop.example.com, content-type: application/json}
    body: '{"title": '
    expect: {status: 400}
  - name: inspects a string that max_body cuts
    request: POST /notes
    headers: {host: shop.example.com, content-type: application/json}
    chunks:
      - '{"text": "<script>alert(1)</script> The rest of this string is long enough for the body to exceed'
      - ' max_body, so that the plugin never sees its end."}'
    expect: {status: 403}
