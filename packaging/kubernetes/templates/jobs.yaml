{{- if .Values.auth.enabled }}
{{- $arguments := list "auth" "enable" "--add-root" (printf "--no-password=%t" (empty .Values.auth.rootPasswordSecret)) }}
{{- $spec := include "kvorum.job" (dict "chart" . "arguments" $arguments "setsPassword" true) }}
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so another one gets another name.
  name: {{ .Release.Name }}-auth-{{ sha256sum $spec | trunc 8 }}
spec: {{- $spec | nindent 2 }}
{{- end }}

{{- $leaving := list }}
{{- range untilStep (int .Values.members) (include "kvorum.previousMembers" . | int) 1 }}
  {{- $url := printf "%s://%s-%d.%s:2380" (include "kvorum.scheme" $) $.Release.Name . (include "kvorum.domain" $) }}
  {{- $leaving = prepend $leaving $url }}
{{- end }}
{{- if $leaving }}
---
# Members leave the cluster before their pods end. Otherwise they would count as failed, and could cost the quorum.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-shrink
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # It must not remove members long after Helm has given up.
  activeDeadlineSeconds: 240
  {{- include "kvorum.job" (dict "chart" . "arguments" (concat (list "member" "retire") $leaving)) | nindent 2 }}
{{- end }}
