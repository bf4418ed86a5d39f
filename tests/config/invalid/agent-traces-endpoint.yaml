# line 3: is not a collector URL
listeners: [{endpoint_id: a, addr: '4000'}]
traces: {endpoint: "localhost:4317"}
