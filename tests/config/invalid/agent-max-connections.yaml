# line 3: must be at least 1; remove it for no limit
endpoints: [a/4000]
connect: {max_connections: 0}
