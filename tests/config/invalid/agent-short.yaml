# line 2: use a form like my-endpoint/localhost:4000
endpoints: [my-endpoint]
