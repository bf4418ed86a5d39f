# Three nodes, matching the chart's defaults (checked by tools/chart): kubectl apply --server-side -k deploy/kubernetes
# To set the namespace, image or configuration, list this directory under `resources:` in an overlay.
# With namePrefix or nameSuffix, cluster.join and cluster.join_balancer must follow: see docs/guides/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - configmap.yaml
  - services.yaml
  - statefulset.yaml
  - pdb.yaml
  - networkpolicy.yaml
