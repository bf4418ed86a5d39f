# Three nodes. The pods wait for the Secret piko-cluster, which you must create:
#   openssl rand -base64 32 | kubectl create secret generic piko-cluster --from-file=cluster=/dev/stdin
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: piko
  labels: {app.kubernetes.io/name: piko}
spec:
  replicas: 3
  serviceName: piko
  # Start all nodes at once. Updates still replace one at a time.
  podManagementPolicy: Parallel
  # Lets agents reconnect before the next node stops.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: piko}
  template:
    metadata:
      labels: {app.kubernetes.io/name: piko}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8002"
    spec:
      # Above shutdown_delay (5 s) + grace_period (50 s) + 8 s to leave the cluster and close the admin port.
      terminationGracePeriodSeconds: 75
      automountServiceAccountToken: false
      # Service links would set PIKO_* variables, which collide with Piko's configuration.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: piko}
      containers:
        - name: piko
          # Built by `make image`. Replace it with the name in your registry.
          image: piko:latest
          imagePullPolicy: IfNotPresent
          args: [server, --config.path, /config/server.yaml, --config.expand-env]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # Compiled plugins are cached in piko/plugins below this directory.
            - {name: XDG_CACHE_HOME, value: /var/cache/piko}
          ports:
            - {name: proxy, containerPort: 8000, protocol: TCP}
            - {name: upstream, containerPort: 8001, protocol: TCP}
            - {name: admin, containerPort: 8002, protocol: TCP}
            - {name: gossip-tcp, containerPort: 8003, protocol: TCP}
            - {name: gossip-udp, containerPort: 8003, protocol: UDP}
            - {name: peer, containerPort: 8004, protocol: TCP}
          # Ports open after plugins are compiled, which can take half a minute for Python or JavaScript.
          startupProbe:
            httpGet: {path: /health, port: admin}
            periodSeconds: 2
            failureThreshold: 90
          # shutdown_delay lasts one period, so a single failure must mark the pod unready.
          readinessProbe:
            httpGet: {path: /ready, port: admin}
            periodSeconds: 5
            timeoutSeconds: 2
            failureThreshold: 1
          livenessProbe:
            httpGet: {path: /health, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: cache, mountPath: /var/cache/piko}
            - {name: data, mountPath: /var/lib/piko}
      volumes:
        - name: config
          configMap: {name: piko}
        - name: secrets
          secret:
            secretName: piko-cluster
            defaultMode: 0440
            items:
              - {key: cluster, path: cluster}
        - name: cache
          emptyDir: {sizeLimit: 512Mi}
        # Lost if all pods are deleted at once. See "Persistent state" in docs/guides/kubernetes.md.
        - name: data
          emptyDir: {sizeLimit: 128Mi}
