{{- $leaving := list }}
{{- range untilStep (int .Values.members) (include "kvorum.previousMembers" . | int) 1 }}
  {{- $leaving = prepend $leaving (print (include "kvorum.memberUrl" (list $ .)) ":2380") }}
{{- end }}

{{- if $leaving }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- /* The job runs before the upgrade, when the service still has its earlier port. */}}
{{- $installed := (lookup "v1" "Service" (include "kvorum.namespace" .) (include "kvorum.fullname" .)).spec }}
{{- $port := include "kvorum.servicePort" . }}
{{- with $installed }}{{ $port = (first .ports).port }}{{ end -}}
# Members leave the cluster before their pods end. Otherwise they would count as failed, and could cost the quorum.
apiVersion: batch/v1
kind: Job
metadata: {{- include "kvorum.metadata" (dict "chart" . "suffix" "-shrink" "annotations" $hook) | nindent 2 }}
spec:
  # It must not remove members long after Helm has given up.
  activeDeadlineSeconds: 240
  backoffLimit: 1000
  {{- $arguments := concat (list "member" "retire") $leaving }}
  template: {{- include "kvorum.jobTemplate" (dict "chart" . "arguments" $arguments "port" $port) | nindent 4 }}
{{- end }}

{{- if and .Values.auth.enabled (not (include "kvorum.takesNewFlags" .)) }}
{{- $arguments := list "auth" "enable" "--add-root" (printf "--no-password=%t" (empty .Values.auth.rootPasswordSecret)) }}
{{- /* Root gets the password with which the job logs in. */}}
{{- $password := and (include "kvorum.hasClientCertificates" .) (include "kvorum.rootPassword" .) }}
{{- $job := dict "chart" . "arguments" $arguments "port" (include "kvorum.servicePort" .) "variables" $password }}
{{- $template := include "kvorum.jobTemplate" $job }}
{{- /* A job cannot be changed, so another one gets another name, of at most 63 characters. */}}
{{- $name := printf "%s-auth-%s" (include "kvorum.fullname" . | trunc 49) (sha256sum $template | trunc 8) }}
---
# Members before 0.2 do not enable authentication themselves.
apiVersion: batch/v1
kind: Job
metadata: {{- set (include "kvorum.metadata" (dict "chart" .) | fromYaml) "name" $name | toYaml | nindent 2 }}
spec:
  backoffLimit: 1000
  template: {{- $template | nindent 4 }}
{{- end }}
