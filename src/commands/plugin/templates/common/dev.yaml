# The plugin's keys for `piko plugin dev`, as in an entry of a node's `plugins`.
config: {greeting: hello}
backends:
  # The echo service stands in for a user service. For a real one: {url: "http://localhost:4000"}
  users: {endpoint: app}
