{{- $leaving := list }}
{{- range untilStep (int .Values.members) (include "kvorum.previousMembers" . | int) 1 }}
  {{- $leaving = prepend $leaving (print (include "kvorum.memberUrl" (list $ .)) ":2380") }}
{{- end }}

{{- if $leaving }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- /* The job runs before the upgrade, when the service still has its earlier port. */}}
{{- $installed := (lookup "v1" "Service" (include "kvorum.namespace" .) (include "kvorum.fullname" .)).spec }}
{{- $port := include "kvorum.servicePort" . }}
{{- with $installed }}{{ $port = (first .ports).port }}{{ end }}
{{- $arguments := concat (list "member" "retire") $leaving }}
{{- $template := include "kvorum.jobTemplate" (dict "chart" . "arguments" $arguments "port" $port) }}
{{- $metadata := dict "chart" . "suffix" "-shrink" "annotations" $hook "template" $template -}}
# Members leave the cluster before their pods end. Otherwise they would count as failed, and could cost the quorum.
apiVersion: batch/v1
kind: Job
{{- if include "kvorum.runsHooks" . }}
metadata: {{- include "kvorum.metadata" $metadata | nindent 2 }}
spec:
{{- else }}
metadata: {{- include "kvorum.jobMetadata" $metadata | nindent 2 }}
spec:
  # A job that stayed would not run again when the cluster shrinks the next time.
  ttlSecondsAfterFinished: 30
{{- end }}
  # It must not remove members long after Helm has given up.
  activeDeadlineSeconds: 240
  backoffLimit: 1000
  template: {{- $template | nindent 4 }}
{{- end }}
