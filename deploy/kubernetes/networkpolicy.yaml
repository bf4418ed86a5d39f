# Restricts the gossip and peer ports to the nodes. The other ports stay open, because an Ingress, a Gateway and
# Prometheus run in other namespaces. Requires a network plugin that enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: piko
  labels: {app.kubernetes.io/name: piko}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: piko}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: piko}
      ports:
        - {port: gossip-tcp, protocol: TCP}
        - {port: gossip-udp, protocol: UDP}
        - {port: peer, protocol: TCP}
    - ports:
        - {port: proxy, protocol: TCP}
        - {port: upstream, protocol: TCP}
        - {port: admin, protocol: TCP}
