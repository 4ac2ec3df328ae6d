{{/* The names, labels and addresses of a release. An installed release keeps all of them. */}}

{{- define "kvorum.namespace" -}}
{{ .Values.namespaceOverride | default .Release.Namespace }}
{{- end }}

{{/* The name that all objects have, or begin with. It is the name of the release unless a value asks for Helm's usual
     RELEASE-CHART. `enabled` does so in a dependency. */}}
{{- define "kvorum.fullname" -}}
{{- $isDependency := and (not .Chart.IsRoot) (hasKey .Values "enabled") }}
{{- $chart := .Values.nameOverride | default .Chart.Name }}
{{- if .Values.fullnameOverride }}
  {{- .Values.fullnameOverride }}
{{- else if and (or .Values.nameOverride $isDependency) (not (contains $chart .Release.Name)) }}
  {{- printf "%s-%s" .Release.Name $chart }}
{{- else }}
  {{- .Release.Name }}
{{- end }}
{{- end }}

{{/* The labels by which the members are selected. They tell two aliases of this chart in one release apart. */}}
{{- define "kvorum.selectorLabels" -}}
{{- $chart := ternary "kvorum" .Chart.Name (eq (include "kvorum.fullname" .) .Release.Name) -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default $chart | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The maps in a list as one map of texts, in JSON. The first map that has a key decides. */}}
{{- define "kvorum.texts" -}}
{{- $texts := dict }}
{{- range reverse . }}
  {{- range $key, $value := . }}
    {{- $_ := set $texts $key (ternary $value (toJson $value) (kindIs "string" $value)) }}
  {{- end }}
{{- end }}
{{- toJson $texts }}
{{- end }}

{{/* The `metadata` of an object. It takes `chart`, and may take `suffix`, `labels` and `annotations`. */}}
{{- define "kvorum.metadata" -}}
{{- $chart := .chart }}
{{- $own := include "kvorum.selectorLabels" $chart | fromYaml }}
{{- $_ := set $own "app.kubernetes.io/managed-by" $chart.Release.Service }}
{{- $_ := set $own "helm.sh/chart" (printf "%s-%s" $chart.Chart.Name $chart.Chart.Version | replace "+" "_") -}}
name: {{ print (include "kvorum.fullname" $chart) (.suffix | default "") | include "kvorum.scalar" }}
namespace: {{ include "kvorum.namespace" $chart | include "kvorum.scalar" }}
labels: {{- include "kvorum.texts" (list .labels $own $chart.Values.commonLabels) | fromJson | toYaml | nindent 2 }}
{{- with include "kvorum.texts" (list .annotations $chart.Values.commonAnnotations) | fromJson }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A text in YAML, quoted if it could be taken for a number or a boolean. */}}
{{- define "kvorum.scalar" -}}
{{ toYaml . }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "kvorum.clusterDomain" -}}
{{ .Values.clusterDomain | default "cluster.local" }}
{{- end }}

{{/* The host name of the service for clients. */}}
{{- define "kvorum.service" -}}
{{ include "kvorum.fullname" . }}.{{ include "kvorum.namespace" . }}.svc
{{- end }}

{{- define "kvorum.servicePort" -}}
{{ (.Values.service).port | default 2379 }}
{{- end }}

{{/* The URL for clients. A parent chart gets it with `include "kvorum.url" .Subcharts.kvorum`. */}}
{{- define "kvorum.url" -}}
{{ include "kvorum.scheme" . }}://{{ include "kvorum.service" . }}:{{ include "kvorum.servicePort" . }}
{{- end }}

{{/* What the name of the headless service adds to that of the release. */}}
{{- define "kvorum.headlessSuffix" -}}
{{ if .Values.bitnamiAddresses }}-headless{{ else }}-members{{ end }}
{{- end }}

{{/* The host name of the headless service, without the cluster's domain. */}}
{{- define "kvorum.headless" -}}
{{ include "kvorum.fullname" . }}{{ include "kvorum.headlessSuffix" . }}.{{ include "kvorum.namespace" . }}.svc
{{- end }}

{{/* What follows a pod's name in its URLs. */}}
{{- define "kvorum.domain" -}}
{{ include "kvorum.headless" . }}{{ if .Values.bitnamiAddresses }}.{{ include "kvorum.clusterDomain" . }}{{ end }}
{{- end }}

{{/* The URL of a member without its port. It takes a list of the chart and the member's number. */}}
{{- define "kvorum.memberUrl" -}}
{{- $chart := first . -}}
{{ include "kvorum.scheme" $chart }}://{{ include "kvorum.fullname" $chart }}-{{ last . }}.{{ include "kvorum.domain" $chart }}
{{- end }}
