{{- $name := .Release.Name }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secret) }}
{{- if lt (int .Values.replicas) 3 }}
{{- fail "replicas must be at least 3. To run them on one machine, set singleMachine=true" }}
{{- end }}
{{- if has "--spare" (.Values.extraArgs | default list) }}
{{- fail "extraArgs cannot have --spare, because every pod is a member. Kubernetes replaces a lost pod" }}
{{- end }}
{{- if not (or .Values.tls.secret .Values.tls.allowExternalClearText (eq (.Values.serviceType | default "ClusterIP") "ClusterIP")) }}
{{- fail "this serviceType would take passwords from outside Kubernetes in clear text. Set tls.secret, or on a network that you trust, tls.allowExternalClearText=true" }}
{{- end }}
{{- $settings := .Values.settings | default dict }}
{{- $requests := ternary (dict "cpu" "100m" "memory" "256Mi") (dict "cpu" "500m" "memory" "1Gi") (not (empty .Values.singleMachine)) }}
{{- $hosts := $settings.http_hosts | default list }}
{{- range $service := list (printf "%s-client" $name) $name }}
{{- $long := printf "%s.$(NAMESPACE)" $service }}
{{- $hosts = concat $hosts (list $service $long (printf "%s.svc" $long) (printf "%s.svc.cluster.local" $long)) }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "quorate.labels" . }}
data:
  # The list is not in the StatefulSet, so that a new number of replicas restarts no pod.
  peers: {{ range $pod := until (int .Values.replicas) }}{{ if $pod }},{{ end }}{{ $name }}-{{ $pod }}.{{ $name }}:7601{{ end }}
  quorate.toml: |
    {{- include "quorate.settings" . | trim | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ include "quorate.labels" . }}
spec:
  # When machines are drained, only one node is down at a time.
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "quorate.labels" . }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "quorate.labels" . }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  # The first start needs all nodes at the same time. Updates still restart one pod after the other.
  podManagementPolicy: Parallel
  {{- if not .Values.plainRollout }}
  # The job in rollout.yaml restarts the pods.
  updateStrategy: {type: OnDelete}
  {{- end }}
  # An updated node must stay ready for this long before the next one is restarted.
  minReadySeconds: 10
  selector:
    matchLabels: {{ include "quorate.labels" . }}
  template:
    metadata:
      labels: {{ include "quorate.labels" . }}
      # New settings restart the pods.
      annotations: {checksum/settings: {{ include "quorate.settings" . | sha256sum | quote }}}
    spec:
      {{- if not .Values.singleMachine }}
      # Losing a machine with two nodes could lose two of a key's three replicas.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "quorate.labels" . }}
      {{- end }}
      {{- if .Values.zones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "quorate.labels" . }}
      {{- end }}
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      {{- include "quorate.pod" . | nindent 6 }}
      containers:
        - {{ include "quorate.container" . | indent 10 | trim }}
          args:
            - start
            - --name=$(POD)
            - --host=$(POD)
            - --data=/var/lib/quorate
            - --peers=$(PEERS)
            - --peer-advertise=$(POD).{{ $name }}:7601
            - --client-advertise=$(POD).$(DOMAIN):7401
            - --http-advertise=$(POD).$(DOMAIN):7501
            # [::] accepts both IPv4 and IPv6.
            - --peer-listen=[::]:7601
            - --client-listen=[::]:7401
            - --http-listen=[::]:7501
            - --shared-client-listen=[::]:7400
            - --shared-http-listen=[::]:7500
            - --config=/etc/quorate/quorate.toml
            {{- range $hosts }}
            - {{ printf "--http-host=%s" . | quote }}
            {{- end }}
            {{- if .Values.zones }}
            - --zone=$(ZONE)
            {{- end }}
            {{- with .Values.conflicts }}
            - --conflicts={{ . }}
            {{- end }}
            {{- if .Values.asRedis }}
            - --as-redis
            {{- end }}
            {{- if .Values.tls.secret }}
            - --tls-certificate=/tls/tls.crt
            - --tls-key=/tls/tls.key
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- if not .Values.tls.secret }}
            # Clients connect without TLS. The chart's `tls.secret` turns it on.
            {{- /* Not in quorate.toml: a pod of 0.17 that restarts during the upgrade would refuse the setting. */}}
            - {name: QUORATE_ALLOW_CLEAR_TEXT, value: "true"}
            {{- end }}
            {{- include "quorate.clientEnv" . | nindent 12 }}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PEERS
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: peers}}
            {{- if .Values.zones }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
          envFrom:
            - secretRef: {name: {{ .Values.secret | default $name }}}
            {{- with .Values.backup.secret }}
            - secretRef: {name: {{ . }}}
            {{- end }}
          ports:
            # These two ports lead to all workers of the pod.
            - {name: redis, containerPort: 7400}
            - {name: http, containerPort: 7500}
            # Probes and Prometheus use the admin port, which clients cannot fill.
            - {name: admin-http, containerPort: 64500}
            - {name: peers, containerPort: 7601}
          # Opening a large store after a crash takes time.
          startupProbe:
            httpGet: {path: /healthz, port: admin-http, scheme: {{ $scheme }}}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: admin-http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin-http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            {{- mergeOverwrite (dict "requests" $requests) (.Values.resources | default dict) | toYaml | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: settings, mountPath: /etc/quorate}
            - {name: tmp, mountPath: /tmp}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
            {{- if .Values.tls.secret }}
            - {name: tls, mountPath: /tls}
            {{- end }}
      volumes:
        # `quorate restore` downloads a backup from S3 to this folder.
        - {name: tmp, emptyDir: {}}
        - {name: settings, configMap: {name: {{ $name }}, items: [{key: quorate.toml, path: quorate.toml}]}}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        {{- with .Values.tls.secret }}
        - {name: tls, secret: {secretName: {{ . }}, defaultMode: 288}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
