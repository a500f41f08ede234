{{- with .Values.podMonitor }}
{{- if .secret -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $.Release.Name }}
  labels: {{ toJson .labels }}
spec:
  selector:
    matchLabels: {{ include "quorate.labels" $ }}
  podMetricsEndpoints:
    - port: admin-http
      basicAuth:
        username: {name: {{ .secret }}, key: username}
        password: {name: {{ .secret }}, key: password}
      {{- with $.Values.tls.secret }}
      scheme: https
      tlsConfig:
        ca: {secret: {name: {{ . }}, key: ca.crt}}
        # Prometheus connects by IP address. All pods share one certificate, so any pod's name will do.
        serverName: {{ $.Release.Name }}-0.{{ $.Release.Name }}.{{ $.Release.Namespace }}.svc
      {{- end }}
      # deploy/alerts.yaml expects this job name.
      relabelings:
        - {action: replace, targetLabel: job, replacement: quorate}
{{- end }}
{{- end }}
