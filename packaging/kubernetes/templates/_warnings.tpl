{{/* Doubtful values that the chart accepts, and steps that remain for the user. Each warning is one line. NOTES.txt
     prints them, and cluster.yaml has them as comments, because `helm template` prints no notes. */}}
{{- define "kvorum.warnings" -}}
{{- $name := include "kvorum.fullname" . }}
{{- if and .Values.auth.rootPasswordSecret (not .Values.auth.enabled) }}
WARNING: auth.rootPasswordSecret does not enable authentication. Unless you have enabled it yourself, the cluster is open to everybody: set auth.enabled.
{{- end }}
{{- if and .Values.tls.users (not .Values.tls.enabled) }}
WARNING: tls.users has no effect without tls.enabled: these users get no certificates.
{{- end }}
{{- if and (eq (toString .Values.tls.source) "cert-manager") (not .Values.tls.enabled) }}
WARNING: tls.source=cert-manager has no effect without tls.enabled: no connection is encrypted.
{{- end }}
{{- if regexMatch "^[0-9]" $name }}
WARNING: the name {{ $name }} begins with a digit, which older versions of Kubernetes refuse for a service.
{{- end }}

{{- if and .Values.auth.enabled (include "kvorum.isSecretDeleted" .) }}
WARNING: the secret {{ .Values.auth.rootPasswordSecret }} of auth.rootPasswordSecret does not exist, so the members do not use it. Create it, or empty the value.
{{- end }}
{{- if and .Values.tls.enabled (eq (toString .Values.tls.source) "helm") (not (include "kvorum.isClusterAsked" .)) }}
WARNING: each rendering has a new certificate authority. After the first start, set tls.source=existing and previousMembers={{ .Values.members }}.
{{- end }}
{{- if ne (include "kvorum.replicas" . | int) (int .Values.members) }}
WARNING: all pods stay while a job removes the surplus members. Once `kvorumctl member list` shows only {{ $name }}-0, set previousMembers=1 and apply again.
{{- end }}

{{- $settings := include "kvorum.userSettings" . | fromJson }}
{{- range list "KVORUM_REQUIRE_AUTH" (and (include "kvorum.mountsPassword" .) "KVORUM_ROOT_PASSWORD_FILE") }}
  {{- if and $.Values.auth.enabled (hasKey $settings .) }}
WARNING: {{ . }} in extraEnv is ignored, because you have set auth.enabled.
  {{- end }}
{{- end }}
{{- range include "kvorum.identityFlags" . | fromYamlArray }}
  {{- if hasKey $settings (include "kvorum.variableOf" .) }}
WARNING: {{ . }} in extraFlags is ignored, because the chart finds the members and their data by it.
  {{- end }}
{{- end }}
{{- if include "kvorum.forcesNewCluster" . }}
WARNING: force-new-cluster is meant for one start. Remove it once the member runs.
{{- end }}

{{- $used := include "kvorum.global" . | fromJson }}
{{- range list "imageRegistry" "imagePullSecrets" "storageClass" "defaultStorageClass" }}
  {{- if and (get ($.Values.global | default dict) .) (not (hasKey $used .)) }}
WARNING: global.{{ . }} is ignored, because it is not {{ ternary "a list" "a text" (eq . "imagePullSecrets") }}.
  {{- end }}
{{- end }}
{{- end }}
