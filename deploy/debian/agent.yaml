# Configuration of piko-agent.service, which needs at least one listener. To list all keys: piko config print agent
# Put secrets in agent.env, which only root can read. Before a restart: piko config check --kind agent /etc/piko/agent.yaml
#
# connect:
#   url: https://upstream.tunnel.example.com
# listeners:
#   - endpoint_id: my-endpoint
#     addr: localhost:4000
