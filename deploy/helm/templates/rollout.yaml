{{- define "quorate.rolloutHook" -}}
labels: {{ include "quorate.labels" .root }}
annotations:
  helm.sh/hook: {{ .events }}
  helm.sh/hook-weight: {{ quote .weight }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- if not .Values.plainRollout }}
{{- $name := printf "%s-rollout" .Release.Name }}
{{- $events := dict "before" "pre-upgrade,pre-rollback" "after" "post-install,post-upgrade,post-rollback" }}
{{- /* The rights are hooks too, so they exist only while Helm runs. */}}
{{- $rights := include "quorate.rolloutHook" (dict "root" . "events" (printf "%s,%s" $events.before $events.after) "weight" -2) }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $.Release.Name .) }}
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- $rights | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  {{- $rights | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote .Release.Name }}], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  {{- $rights | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- range $phase, $when := $events }}
{{- $command := list "python3" "-c" ($.Files.Get "files/rollout.py") }}
{{- $args := list $phase $.Release.Name (toString (int $.Values.replicas)) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $phase }}
  {{- include "quorate.rolloutHook" (dict "root" $ "events" $when "weight" -1) | nindent 2 }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: {{ ternary 0 2 (eq $phase "before") }}
  activeDeadlineSeconds: 86400
  # A drain of the job's machine is no failure.
  podFailurePolicy:
    rules:
      - {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}
  template:
    spec:
      {{- include "quorate.job" (dict "root" $ "command" $command "args" $args "account" $name) | nindent 6 }}
{{- end }}
{{- end }}
