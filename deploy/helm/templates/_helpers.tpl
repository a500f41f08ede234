{{/* The label of the nodes' pods. Jobs must not have it, or the Services would send them requests. */}}
{{- define "quorate.labels" -}}
{app.kubernetes.io/name: {{ .Release.Name }}}
{{- end }}

{{/* The settings that nodes and jobs share in a pod. */}}
{{- define "quorate.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 7401
  runAsGroup: 7401
  fsGroup: 7401
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The settings that nodes and jobs share in a container. */}}
{{- define "quorate.container" -}}
name: quorate
image: {{ .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The variables with which `quorate` commands reach the cluster, through the first pod that answers.
Pods of 0.13 have only port 7401. */}}
{{- define "quorate.clientEnv" -}}
- name: NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- name: DOMAIN
  value: {{ .Release.Name }}.$(NAMESPACE).svc
- name: QUORATE_NODE
  value: {{ range $pod := until 3 }}{{ if $pod }},{{ end }}{{ $.Release.Name }}-{{ $pod }}.$(DOMAIN):7400,{{ $.Release.Name }}-{{ $pod }}.$(DOMAIN):7401{{ end }}
- name: QUORATE_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ .Values.secret | default .Release.Name }}, key: QUORATE_PASSWORD}}
{{- if .Values.tls.secret }}
- {name: QUORATE_CA, value: /tls/ca.crt}
{{- end }}
{{- range .Values.extraEnv }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The nodes' configuration file. JSON writes texts, numbers and booleans as TOML does. */}}
{{- define "quorate.settings" -}}
{{- $settings := mergeOverwrite (dict "log_format" "json") (omit (.Values.settings | default dict) "http_hosts") }}
{{- range $name, $value := $settings }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{/*
The pod of a job. It takes the chart's `root` and the `args` of `quorate`. Optional: another `command`, further `env`,
a `secret` to mount at /job-secret, and the service `account` with which the job calls Kubernetes.
*/}}
{{- define "quorate.job" -}}
{{- $volumes := .root.Values.extraVolumes | default list }}
{{- $mounts := .root.Values.extraVolumeMounts | default list }}
{{- with .secret }}
{{- $volumes = append $volumes (dict "name" "job-secret" "secret" (dict "secretName" . "defaultMode" 288)) }}
{{- $mounts = append $mounts (dict "name" "job-secret" "mountPath" "/job-secret") }}
{{- end }}
{{- with .root.Values.tls.secret }}
{{- $secret := dict "secretName" . "items" (list (dict "key" "ca.crt" "path" "ca.crt")) }}
{{- $volumes = append $volumes (dict "name" "tls" "secret" $secret) }}
{{- $mounts = append $mounts (dict "name" "tls" "mountPath" "/tls") }}
{{- end -}}
restartPolicy: Never
automountServiceAccountToken: {{ not (empty .account) }}
{{- with .account }}
serviceAccountName: {{ . }}
{{- end }}
{{ include "quorate.pod" .root }}
containers:
  - {{ include "quorate.container" .root | indent 4 | trim }}
    {{- with .command }}
    command: {{ toJson . }}
    {{- end }}
    args: {{ toJson .args }}
    env:
      {{- include "quorate.clientEnv" .root | nindent 6 }}
      {{- range .env }}
      - {{ toJson . }}
      {{- end }}
    resources:
      requests: {cpu: 100m, memory: 128Mi}
    volumeMounts: {{ toJson $mounts }}
volumes: {{ toJson $volumes }}
{{- end }}
