{{/* What the Kubernetes cluster has of this release, as JSON. All of it is empty before the installation, and if the
     cluster is not asked, as with `helm template`. */}}

{{/* The data of the ConfigMap. */}}
{{- define "kvorum.installed" -}}
{{- $data := (lookup "v1" "ConfigMap" (include "kvorum.namespace" .) (include "kvorum.fullname" .)).data | default dict }}
{{- toJson (ternary $data dict (hasKey $data "founders")) }}
{{- end }}

{{- define "kvorum.installedSet" -}}
{{ lookup "apps/v1" "StatefulSet" (include "kvorum.namespace" .) (include "kvorum.fullname" .) | toJson }}
{{- end }}

{{/* The container of the installed members. */}}
{{- define "kvorum.installedContainer" -}}
{{ include "kvorum.installedSet" . | fromJson | dig "spec" "template" "spec" "containers" (list dict) | first | toJson }}
{{- end }}

{{/* The claims of members, by their names. */}}
{{- define "kvorum.claims" -}}
{{- $claims := dict }}
{{- range until 5 }}
  {{- $name := printf "data-%s-%d" (include "kvorum.fullname" $) . }}
  {{- with lookup "v1" "PersistentVolumeClaim" (include "kvorum.namespace" $) $name }}
    {{- $_ := set $claims $name . }}
  {{- end }}
{{- end }}
{{- toJson $claims }}
{{- end }}

{{- define "kvorum.previousMembers" -}}
{{ (include "kvorum.installed" . | fromJson).members | default .Values.previousMembers | default .Values.members }}
{{- end }}

{{/* Whether an installation finds the claims of only some members, and the image may be older than 0.2. Such founders do
     not ask each other for data, so those without a claim would form an empty cluster beside the others. */}}
{{- define "kvorum.hasSomeClaims" -}}
{{- $claims := include "kvorum.claims" . | fromJson | len }}
{{- $isInstalled := include "kvorum.installed" . | fromJson }}
{{- if and (not $isInstalled) $claims (lt $claims (int .Values.members)) (not (include "kvorum.takesNewFlags" .)) }}true{{ end }}
{{- end }}

{{/* The members that may form a new cluster, which they do only if all of them have no data. Once a cluster is known to
     exist, there are none: if all its volumes are lost, clients must not get an empty store. A ready member and a
     change of size show that it exists. Pods without volumes are meant to begin anew. */}}
{{- define "kvorum.founders" -}}
{{- $installed := include "kvorum.installed" . | fromJson }}
{{- $isReady := (include "kvorum.installedSet" . | fromJson).status | default dict | dig "readyReplicas" 0 }}
{{- $isResized := ne (include "kvorum.previousMembers" . | int) (int .Values.members) }}
{{- $exists := or (and $installed (not $installed.founders)) $isReady $isResized .Values.previousMembers (include "kvorum.hasSomeClaims" .) }}
{{- $founders := list }}
{{- if or (not $exists) (not (include "kvorum.hasVolume" .)) }}
  {{- range until (int .Values.members) }}
    {{- $url := include "kvorum.memberUrl" (list $ .) }}
    {{- $founders = append $founders (printf "%s-%d=%s:2380" (include "kvorum.fullname" $) . $url) }}
  {{- end }}
{{- end }}
{{- join "," $founders }}
{{- end }}

{{/* Whether the chart sets --auto-reclaim: for a release that is known to be new, and from then on. Older ones may rely
     on keeping their history. A user's own setting replaces the chart's. */}}
{{- define "kvorum.reclaims" -}}
{{- $installed := include "kvorum.installed" . | fromJson }}
{{- $isClusterAsked := and .Release.IsInstall (lookup "v1" "Service" (include "kvorum.namespace" .) "") }}
{{- $isNew := and $isClusterAsked (not $installed) (not (include "kvorum.claims" . | fromJson)) }}
{{- $isSetByUser := regexMatch "auto-reclaim|AUTO_RECLAIM" (toJson (list .Values.extraFlags .Values.extraEnv)) }}
{{- if and (or $isNew $installed.reclaims) (not $isSetByUser) }}true{{ end }}
{{- end }}
