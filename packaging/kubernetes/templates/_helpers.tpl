{{/* What follows from the values. `helm upgrade --reuse-values` takes the defaults from the chart that installed the
     release, so a value may be missing. A helper that answers a question gives "true" or nothing. */}}

{{- define "kvorum.hasVolume" -}}
{{ if ne (toJson .Values.volume.enabled) "false" }}true{{ end }}
{{- end }}

{{- define "kvorum.hasClientCertificates" -}}
{{ if and .Values.tls.enabled (ne (toJson .Values.tls.requireClientCertificates) "false") }}true{{ end }}
{{- end }}

{{/* The image without regard to `global`. */}}
{{- define "kvorum.givenImage" -}}
{{- $image := .Values.image }}
{{- if kindIs "map" $image }}
  {{- $tag := $image.tag | default (ternary "" .Chart.AppVersion (not (empty $image.digest))) }}
  {{- $parts := list (and $image.registry (print $image.registry "/")) (required "set image.repository" $image.repository) }}
  {{- $parts = append $parts (and $tag (print ":" (toJson $tag | trimAll "\""))) }}
  {{- $image = append $parts (and $image.digest (print "@" $image.digest)) | compact | join "" }}
{{- end }}
{{- required "set image to the image of Kvorum that you use, such as kvorum:0.5.0" $image }}
{{- end }}

{{/* The values of `global` that apply, as JSON. The others have a type that suits only other charts. */}}
{{- define "kvorum.global" -}}
{{- $used := dict }}
{{- range $name, $kind := dict "imageRegistry" "string" "imagePullSecrets" "slice" "storageClass" "string" "defaultStorageClass" "string" }}
  {{- $value := get ($.Values.global | default dict) $name }}
  {{- if kindIs $kind $value }}{{ $_ := set $used $name $value }}{{ end }}
{{- end }}
{{- toJson $used }}
{{- end }}

{{- define "kvorum.image" -}}
{{- $image := include "kvorum.givenImage" . }}
{{- with (include "kvorum.global" . | fromJson).imageRegistry }}
  {{- /* The first part of an image's name is a registry if it has a dot or a port, or is localhost. */}}
  {{- $image = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $image "") }}
{{- end }}
{{- $image }}
{{- end }}

{{/* The storage class of the claims as JSON; null for the cluster's default. The class of an installed StatefulSet
     cannot change, so the global values apply only to a new one. */}}
{{- define "kvorum.storageClass" -}}
{{- $installed := ((include "kvorum.installedSet" . | fromJson).spec).volumeClaimTemplates }}
{{- $global := include "kvorum.global" . | fromJson }}
{{- $class := coalesce .Values.volume.storageClass $global.storageClass $global.defaultStorageClass }}
{{- if and $installed (not .Values.volume.storageClass) }}
  {{- toJson (first $installed).spec.storageClassName }}
{{- else }}
  {{- toJson (ternary "" $class (eq (toString $class) "-")) }}
{{- end }}
{{- end }}

{{- define "kvorum.serviceAccountName" -}}
{{- $created := and (.Values.serviceAccount).create (include "kvorum.fullname" .) }}
{{- coalesce (.Values.serviceAccount).name .Values.serviceAccountName $created | default "" }}
{{- end }}

{{/* The flags of `member start` that restore a backup, as a list in YAML. */}}
{{- define "kvorum.restoreFlags" -}}
{{- with .Values.restore }}
{{- if eq (toString .snapshot) "upload" }}
- --restore-snapshot=/tmp/restore.db
{{- else if .snapshot }}
- {{ print "--restore-snapshot=/var/lib/restore/" (splitn "/" 2 .snapshot)._1 | quote }}
{{- end }}
{{- with .at }}
- {{ print "--restore-at=" (ternary . (int64 .) (kindIs "string" .)) | quote }}
{{- end }}
{{- with .archive }}
- {{ print "--restore-archive=" . | quote }}
{{- end }}
{{- with .timeline }}
- --restore-timeline={{ int . }}
{{- end }}
{{- if .identitySecret }}
- --restore-identity=/etc/kvorum/restore/identity
{{- end }}
{{- end }}
{{- end }}

{{/* The claim that has the snapshot to restore, if any. */}}
{{- define "kvorum.restoreClaim" -}}
{{ regexFind "^[^/]+/" ((.Values.restore).snapshot | default "") | trimSuffix "/" }}
{{- end }}
