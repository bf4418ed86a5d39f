# Evict at most one Piko node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: piko
  labels: {app.kubernetes.io/name: piko}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: piko}
