# Headless Service for node discovery. Nodes must be reachable before they are ready and while they shut down.
apiVersion: v1
kind: Service
metadata:
  name: piko
  labels: {app.kubernetes.io/name: piko}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: piko}
  ports:
    - {name: gossip-tcp, port: 8003, targetPort: gossip-tcp, protocol: TCP}
    - {name: gossip-udp, port: 8003, targetPort: gossip-udp, protocol: UDP}
    - {name: peer, port: 8004, targetPort: peer, protocol: TCP}
---
# For the first join. Unlike the pods' addresses, its own is never outdated in a DNS cache.
apiVersion: v1
kind: Service
metadata:
  name: piko-join
  labels: {app.kubernetes.io/name: piko}
spec:
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: piko}
  ports:
    - {name: gossip-tcp, port: 8003, targetPort: gossip-tcp, protocol: TCP}
---
# For clients and agents: the backend of an Ingress, a Gateway or a load balancer.
apiVersion: v1
kind: Service
metadata:
  name: piko-public
  labels: {app.kubernetes.io/name: piko}
spec:
  type: ClusterIP
  selector: {app.kubernetes.io/name: piko}
  ports:
    - {name: proxy, port: 8000, targetPort: proxy, protocol: TCP}
    - {name: upstream, port: 8001, targetPort: upstream, protocol: TCP}
---
# For operators: kubectl port-forward service/piko-admin 8002. Prometheus scrapes each pod directly.
apiVersion: v1
kind: Service
metadata:
  name: piko-admin
  labels: {app.kubernetes.io/name: piko}
spec:
  selector: {app.kubernetes.io/name: piko}
  ports:
    - {name: admin, port: 8002, targetPort: admin, protocol: TCP}
