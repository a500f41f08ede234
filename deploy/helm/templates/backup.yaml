{{- with .Values.backup }}
{{- if .url }}
{{- if not (and (hasPrefix "s3://" .url) .secret) }}
{{- fail "backups need backup.url=s3://BUCKET/PREFIX, and the credentials in the Secret that backup.secret names" }}
{{- end -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-backup
  labels: {{ include "quorate.labels" $ }}
spec:
  schedule: {{ quote .schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A job that hangs must not block the next day's.
      activeDeadlineSeconds: 72000
      # Exit code 5 is a good backup without a node that is down, so a retry would only displace older backups.
      podFailurePolicy:
        rules:
          - {action: FailJob, onExitCodes: {operator: In, values: [5]}}
      template:
        spec:
          {{- include "quorate.job" (dict "root" $ "args" (list "backup" .url (printf "--keep=%d" (int .keep)))) | nindent 10 }}
{{- end }}
{{- end }}
