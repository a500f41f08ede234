{{/* The label of the nodes' pods. Jobs must not have it, or the Services would send them requests. */}}
{{- define "quorate.labels" -}}
{app.kubernetes.io/name: {{ .Release.Name }}}
{{- end }}

{{/* The settings that nodes and jobs share in a pod. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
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

{{/* The variables with which `quorate` commands reach the cluster, through the first pod that answers. */}}
{{- define "quorate.clientEnv" -}}
- name: NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- name: DOMAIN
  value: {{ .Release.Name }}.$(NAMESPACE).svc
- name: QUORATE_NODE
  value: {{ range $pod := until 3 }}{{ if $pod }},{{ end }}{{ $.Release.Name }}-{{ $pod }}.$(DOMAIN):7401{{ end }}
- name: QUORATE_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ .Values.secret | default .Release.Name }}, key: QUORATE_PASSWORD}}
{{- if .Values.tls.secret }}
- {name: QUORATE_CA, value: /tls/ca.crt}
{{- end }}
{{- end }}

{{/* The pod of a job that runs one `quorate` command. It takes the chart's `root`, the `args`, and further `env`. */}}
{{- define "quorate.job" -}}
restartPolicy: Never
{{ include "quorate.pod" .root }}
containers:
  - {{ include "quorate.container" .root | indent 4 | trim }}
    args: {{ toJson .args }}
    env:
      {{- include "quorate.clientEnv" .root | nindent 6 }}
      {{- range .env }}
      - {{ toJson . }}
      {{- end }}
    resources:
      requests: {cpu: 100m, memory: 128Mi}
    {{- with .root.Values.tls.secret }}
    volumeMounts:
      - {name: tls, mountPath: /tls}
volumes:
  - name: tls
    secret: {secretName: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}
    {{- end }}
{{- end }}
