{{- $leaving := list }}
{{- range untilStep (int .Values.members) (include "kvorum.previousMembers" . | int) 1 }}
  {{- $leaving = prepend $leaving (print (include "kvorum.memberUrl" (list $ .)) ":2380") }}
{{- end }}

{{- if $leaving }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- /* The pod has another name than the members, so that no service leads to it. */}}
{{- $labels := dict "app.kubernetes.io/name" "kvorumctl" "app.kubernetes.io/instance" .Release.Name }}
{{- /* A namespace with a quota on limits admits only pods that have limits, and it admits those of the members. */}}
{{- $small := dict "requests" (dict "cpu" "10m" "memory" "32Mi") }}
{{- $resources := coalesce .Values.jobResources (and (.Values.resources).limits .Values.resources) $small }}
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
  template:
    metadata: {{- include "kvorum.podMetadata" (dict "chart" . "labels" $labels) | nindent 6 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with (.Values.affinity).nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      restartPolicy: OnFailure
      containers:
        - name: kvorumctl
          {{- include "kvorum.container" . | nindent 10 }}
          command: {{ concat (list "kvorumctl" "member" "retire") $leaving | toJson }}
          resources: {{ toJson $resources }}
          env:
            - name: KVORUMCTL_ENDPOINTS
              value: {{ include "kvorum.scheme" . }}://{{ include "kvorum.service" . }}:{{ $port }}
            {{- include "kvorum.rootEnvironment" . | indent 12 }}
          volumeMounts: {{- include "kvorum.rootMounts" . | default "[]" | indent 12 }}
      volumes: {{- include "kvorum.rootVolumes" . | default "[]" | indent 8 }}
{{- end }}
