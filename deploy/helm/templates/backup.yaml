{{- with .Values.backup }}
{{- if .url }}
{{- if not (and (regexMatch "^(s3|gs|az)://" .url) (or .secret $.Values.serviceAccountName $.Values.extraEnv)) }}
{{- fail "backups need backup.url=s3://BUCKET/PREFIX (or gs:// or az://), and credentials from backup.secret, serviceAccountName or extraEnv" }}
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
      # There is a backup after exit codes 5 and 9 (a node is down) and 8 (--keep or --history failed), so do not retry.
      podFailurePolicy:
        rules:
          - {action: FailJob, onExitCodes: {operator: In, values: [5, 8, 9]}}
      template:
        spec:
          {{- $args := list "backup" .url (printf "--keep=%v" .keep) }}
          {{- if .history }}
          {{- $args = append $args "--history" }}
          {{- end }}
          {{- if .keySecret }}
          {{- $args = append $args "--key-file=/job-secret/backup.key" }}
          {{- end }}
          {{- include "quorate.job" (dict "root" $ "args" $args "secret" .keySecret) | nindent 10 }}
{{- end }}
{{- end }}
