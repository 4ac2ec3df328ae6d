{{/* What the pods of the members and of the jobs have in common. */}}

{{/* The `metadata` of a pod. It takes `chart` and the `labels` that identify the pod, and may take `annotations`. */}}
{{- define "kvorum.podMetadata" -}}
{{- $values := .chart.Values -}}
labels: {{ include "kvorum.texts" (list .labels $values.podLabels $values.commonLabels) }}
{{- with include "kvorum.texts" (list .annotations $values.podAnnotations $values.commonAnnotations) | fromJson }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The given settings of a security context, as JSON. Values for Bitnami's chart turn them on and off with `enabled`. */}}
{{- define "kvorum.securityContext" -}}
{{- $given := . | default dict }}
{{- ternary dict (omit $given "enabled") (eq (toJson $given.enabled) "false") | toJson }}
{{- end }}

{{/* `resources`, as JSON. Kubernetes refuses a request above its limit, so a limit alone lowers the default request. */}}
{{- define "kvorum.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- range $name, $limit := $resources.limits }}
  {{- $request := get ($resources.requests | default dict) $name }}
  {{- if and $limit $request (gt (include "kvorum.quantity" $request | float64) (include "kvorum.quantity" $limit | float64)) }}
    {{- $_ := set $resources.requests $name $limit }}
  {{- end }}
{{- end }}
{{- toJson $resources }}
{{- end }}

{{- define "kvorum.pod" -}}
{{- $pullSecrets := list }}
{{- range concat (.Values.imagePullSecrets | default list) ((include "kvorum.global" . | fromJson).imagePullSecrets | default list) }}
  {{- $pullSecrets = append $pullSecrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- /* Such variables would be taken for settings, if a service is named kvorum or etcd. */ -}}
enableServiceLinks: false
securityContext: {{ include "kvorum.securityContext" .Values.podSecurityContext }}
{{- with $pullSecrets }}
imagePullSecrets: {{ uniq . | toJson }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "kvorum.container" -}}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- $image := ternary .Values.image dict (kindIs "map" .Values.image) -}}
image: {{ include "kvorum.image" . | quote }}
{{- with $image.pullPolicy | default .Values.imagePullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext: {{ mergeOverwrite $security (include "kvorum.securityContext" .Values.securityContext | fromJson) | toJson }}
{{- end }}

{{/* The `template` of a job that runs kvorumctl as root until it succeeds. It takes `chart`, `arguments` and the
     service's `port`. */}}
{{- define "kvorum.jobTemplate" -}}
{{- $job := . }}
{{- with .chart }}
{{- /* The pod has another name than the members, so that no service leads to it. */}}
{{- $labels := dict "app.kubernetes.io/name" "kvorumctl" "app.kubernetes.io/instance" .Release.Name }}
{{- /* A namespace with a quota on limits admits only pods that have limits, and it admits those of the members. */}}
{{- $small := dict "requests" (dict "cpu" "10m" "memory" "32Mi") }}
{{- $resources := coalesce .Values.jobResources (and (.Values.resources).limits (include "kvorum.resources" . | fromJson)) $small -}}
metadata: {{- include "kvorum.podMetadata" (dict "chart" . "labels" $labels) | nindent 2 }}
spec:
  {{- include "kvorum.pod" . | nindent 2 }}
  automountServiceAccountToken: false
  {{- with (.Values.affinity).nodeAffinity }}
  affinity: {nodeAffinity: {{ toJson . }}}
  {{- end }}
  restartPolicy: OnFailure
  containers:
    - name: kvorumctl
      {{- include "kvorum.container" . | nindent 6 }}
      command: {{ prepend $job.arguments "kvorumctl" | toJson }}
      resources: {{ toJson $resources }}
      env:
        - name: KVORUMCTL_ENDPOINTS
          value: {{ include "kvorum.scheme" . }}://{{ include "kvorum.service" . }}:{{ $job.port }}
        {{- include "kvorum.rootEnvironment" . | indent 8 }}
      volumeMounts: {{- include "kvorum.rootMounts" . | default "[]" | indent 8 }}
  volumes: {{- include "kvorum.rootVolumes" . | default "[]" | indent 4 }}
{{- end }}
{{- end }}

{{/* The `metadata` of a job that Helm does not delete. It takes what `kvorum.metadata` takes, and the job's `template`.
     A job cannot be changed, so another template gives another name, of at most 63 characters. */}}
{{- define "kvorum.jobMetadata" -}}
{{- $prefix := include "kvorum.fullname" .chart | trunc (sub 54 (len .suffix) | int) }}
{{- $name := printf "%s%s-%s" $prefix .suffix (sha256sum .template | trunc 8) }}
{{- set (include "kvorum.metadata" . | fromYaml) "name" $name | toYaml }}
{{- end }}
