{{/* What the Kubernetes cluster has of this release, as JSON. All of it is empty before the installation, and if the
     cluster is not asked, as with `helm template`. */}}

{{- define "kvorum.isClusterAsked" -}}
{{ if lookup "v1" "Service" (include "kvorum.namespace" .) "" }}true{{ end }}
{{- end }}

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

{{/* Whether the size of a cluster changes that has never formed, as after a trial on too few nodes. It needs all its
     founders, and one of the StatefulSet's very first pods still has no node. A cluster that is only down has later
     pods, or older claims. */}}
{{- define "kvorum.getsOtherFounders" -}}
{{- $installed := include "kvorum.installed" . | fromJson }}
{{- $set := include "kvorum.installedSet" . | fromJson }}
{{- if and $set $installed.founders (not ($set.status).readyReplicas) (ne (int $installed.members) (int .Values.members)) }}
  {{- $began := include "kvorum.creationSeconds" $set | int }}
  {{- $isUnformed := false }}
  {{- range until (int $installed.members) }}
    {{- with lookup "v1" "Pod" $set.metadata.namespace (printf "%s-%d" $set.metadata.name .) }}
      {{- $isFirst := le (include "kvorum.creationSeconds" . | int) (add $began 10) }}
      {{- if and $isFirst (not .spec.nodeName) }}{{ $isUnformed = true }}{{ end }}
    {{- end }}
  {{- end }}
  {{- range include "kvorum.claims" . | fromJson }}
    {{- if lt (include "kvorum.creationSeconds" . | int) $began }}{{ $isUnformed = false }}{{ end }}
  {{- end }}
  {{- if $isUnformed }}true{{ end }}
{{- end }}
{{- end }}

{{- define "kvorum.creationSeconds" -}}
{{ mustToDate "2006-01-02T15:04:05Z07:00" .metadata.creationTimestamp | unixEpoch }}
{{- end }}

{{/* An annotation of the pods, which restarts those that wait for other founders. If the cluster is not asked, any new
     cluster of one may follow a failed trial with more members. */}}
{{- define "kvorum.founderCount" -}}
{{- $isNewSingle := and (eq (int .Values.members) 1) (not .Values.previousMembers) (include "kvorum.hasVolume" .) }}
{{- if or (include "kvorum.getsOtherFounders" .) (and $isNewSingle (not (include "kvorum.isClusterAsked" .))) }}
  {{- .Values.members }}
{{- else }}
  {{- include "kvorum.installedSet" . | fromJson | dig "spec" "template" "metadata" "annotations" "kvorum/founders" "" }}
{{- end }}
{{- end }}

{{- define "kvorum.previousMembers" -}}
{{- $recorded := and (not (include "kvorum.getsOtherFounders" .)) (include "kvorum.installed" . | fromJson).members }}
{{- $recorded | default .Values.previousMembers | default .Values.members }}
{{- end }}

{{/* Whether Helm itself upgrades the release, and so completes the job that removes members before any pod ends. */}}
{{- define "kvorum.runsHooks" -}}
{{ if and .Release.IsUpgrade (include "kvorum.isClusterAsked" .) }}true{{ end }}
{{- end }}

{{/* The number of pods. Without hooks, the job that removes members runs while their pods end. If the remaining pods
     are no majority, all stay until `previousMembers` says that the job is done. */}}
{{- define "kvorum.replicas" -}}
{{- $previous := include "kvorum.previousMembers" . | int }}
{{- if or (gt (mul .Values.members 2) $previous) (include "kvorum.runsHooks" .) }}{{ .Values.members }}{{ else }}{{ $previous }}{{ end }}
{{- end }}

{{/* The members that may form a new cluster, which they do only if all of them have no data. Once a cluster is known to
     exist, there are none: if all its volumes are lost, clients must not get an empty store. A ready member and a
     change of size show that it exists. Pods without volumes are meant to begin anew. */}}
{{- define "kvorum.founders" -}}
{{- $installed := include "kvorum.installed" . | fromJson }}
{{- $isReady := (include "kvorum.installedSet" . | fromJson).status | default dict | dig "readyReplicas" 0 }}
{{- $isResized := ne (include "kvorum.previousMembers" . | int) (int .Values.members) }}
{{- $exists := or (and $installed (not $installed.founders)) $isReady $isResized .Values.previousMembers }}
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
{{- $isNew := and .Release.IsInstall (include "kvorum.isClusterAsked" .) (not $installed) (not (include "kvorum.claims" . | fromJson)) }}
{{- $isSetByUser := regexMatch "auto-reclaim|AUTO_RECLAIM" (toJson (list .Values.extraFlags .Values.extraEnv)) }}
{{- if and (or $isNew $installed.reclaims) (not $isSetByUser) }}true{{ end }}
{{- end }}
