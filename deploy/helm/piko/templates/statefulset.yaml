{{- if .Values.server.enabled }}
{{- $server := .Values.server }}
{{- /* Absent after `helm upgrade --reuse-values` from an earlier chart. */}}
{{- $persistence := $server.persistence | default dict }}
{{- if and (($server.config.proxy | default dict).acme | default dict).email (not $persistence.enabled) }}
{{- fail "server.config.proxy.acme requires server.persistence.enabled, or new pods would order certificates again and hit rate limits" }}
{{- end }}
{{- $publicPorts := (include "piko.publicPorts" . | fromYaml).ports }}
{{- $ports := include "piko.ports" . | fromYaml }}
{{- $hasLowPort := false }}
{{- range $ports }}{{ if lt (int .) 1024 }}{{ $hasLowPort = true }}{{ end }}{{ end }}
{{- range $publicPorts }}{{ if lt (int .port) 1024 }}{{ $hasLowPort = true }}{{ end }}{{ end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "piko.name" . }}
  {{- include "piko.namespace" $ }}
  labels:
    {{- include "piko.selector" . | nindent 4 }}
    {{- include "piko.common" . | nindent 4 }}
spec:
  {{- if not $server.autoscaling.enabled }}
  replicas: {{ $server.replicas }}
  {{- else }}
  {{- with include "piko.autoscaledReplicas" . }}
  replicas: {{ . }}
  {{- end }}
  {{- end }}
  serviceName: {{ include "piko.name" . }}
  # Start all nodes at once. Updates still replace one at a time.
  podManagementPolicy: Parallel
  # Lets agents reconnect before the next node stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "piko.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "piko.selector" . | nindent 8 }}
      annotations:
        # Restarts the nodes when the configuration changes.
        checksum/config: {{ include "piko.serverConfig" . | sha256sum }}
        {{- with $server.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Above shutdown_delay + grace_period + 8 s to leave the cluster and close the admin port. No preStop hook is needed,
      # because a node drains on SIGTERM.
      terminationGracePeriodSeconds: {{ add $server.shutdownDelaySeconds $server.gracePeriodSeconds 20 }}
      automountServiceAccountToken: false
      # Service links would set PIKO_* variables, which collide with Piko's configuration.
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- include "piko.podSecurity" . | nindent 8 }}
        {{- if $hasLowPort }}
        # Kubernetes gives no capabilities to a process that is not root. This sysctl only affects the pod.
        sysctls:
          - {name: net.ipv4.ip_unprivileged_port_start, value: "0"}
        {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "piko.selector" . | nindent 14 }}
      {{- with include "piko.placing" $server }}
      {{- . | nindent 6 }}
      {{- end }}
      containers:
        - name: piko
          image: {{ include "piko.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [server, --config.path, /config/server.yaml, --config.expand-env]
          env:
            # The node ID.
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # Compiled plugins are cached in piko/plugins below this directory.
            - {name: XDG_CACHE_HOME, value: /var/cache/piko}
            {{- with $server.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: proxy, containerPort: {{ $ports.proxy }}, protocol: TCP}
            - {name: upstream, containerPort: {{ $ports.upstream }}, protocol: TCP}
            - {name: admin, containerPort: {{ $ports.admin }}, protocol: TCP}
            - {name: gossip-tcp, containerPort: 8003, protocol: TCP}
            - {name: gossip-udp, containerPort: 8003, protocol: UDP}
            - {name: peer, containerPort: 8004, protocol: TCP}
          {{- $more := dict }}
          {{- if ne $server.probes.scheme "HTTP" }}{{ $_ := set $more "scheme" $server.probes.scheme }}{{ end }}
          {{- with $server.probes.httpHeaders }}{{ $_ := set $more "httpHeaders" . }}{{ end }}
          {{- $health := merge (dict "path" "/health" "port" "admin") $more }}
          # Ports open after plugins are compiled, which can take half a minute for Python or JavaScript.
          startupProbe:
            httpGet: {{ toJson $health }}
            periodSeconds: 2
            failureThreshold: 90
          # shutdown_delay lasts one period, so a single failure must mark the pod unready.
          readinessProbe:
            httpGet: {{ toJson (merge (dict "path" "/ready" "port" "admin") $more) }}
            periodSeconds: 5
            timeoutSeconds: 2
            failureThreshold: 1
          livenessProbe:
            httpGet: {{ toJson $health }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            {{- toYaml $server.resources | nindent 12 }}
          securityContext:
            {{- include "piko.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: cache, mountPath: /var/cache/piko}
            - {name: data, mountPath: /var/lib/piko}
            {{- range $port, $secret := $server.tls }}
            {{- if $secret }}
            - {name: tls-{{ $port }}, mountPath: /tls/{{ $port }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- with $server.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ include "piko.name" . }}}
        - name: secrets
          secret:
            secretName: {{ include "piko.clusterSecret" . }}
            defaultMode: 0440
            items:
              - {key: {{ .Values.clusterSecret.key }}, path: cluster}
        - name: cache
          emptyDir: {sizeLimit: {{ $server.cacheSize }}}
        {{- if not $persistence.enabled }}
        - name: data
          emptyDir: {sizeLimit: 128Mi}
        {{- end }}
        {{- range $port, $secret := $server.tls }}
        {{- if $secret }}
        - name: tls-{{ $port }}
          secret: {secretName: {{ $secret }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
        {{- with $server.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $persistence.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $persistence.storageClassName }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ $persistence.size | default "1Gi" }}}
  {{- end }}
{{- end }}
