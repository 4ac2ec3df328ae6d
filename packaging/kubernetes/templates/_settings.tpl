{{/* Lets the user's settings of the server beat the chart's. The last flag wins, so `extraFlags` needs no help. But a
     flag overrides a KVORUM_ variable, and the server exits if it gets an ETCD_ variable beside its flag. */}}

{{/* The variable of a flag, such as ETCD_DATA_DIR for --data-dir=x. Of Kvorum's own flags, it knows the defaults. */}}
{{- define "kvorum.variableOf" -}}
{{- $name := regexFind "[a-z][-a-z]*" . }}
{{- ternary "KVORUM_" "ETCD_" (has $name (list "auto-repair" "auto-reclaim")) }}{{ upper $name | replace "-" "_" }}
{{- end }}

{{/* `extraEnv` as a list in JSON. An empty value sets nothing, so it must not remove one of the chart's flags. */}}
{{- define "kvorum.extraEnv" -}}
{{- $defaults := list }}
{{- range include "kvorum.defaultFlags" . | fromYamlArray }}
  {{- $defaults = append $defaults (include "kvorum.variableOf" .) }}
{{- end }}
{{- $kept := list }}
{{- range .Values.extraEnv }}
  {{- $isEmpty := and (empty .valueFrom) (or (kindIs "invalid" .value) (eq (toString .value) "")) }}
  {{- if not (and $isEmpty (has (toString .name) $defaults)) }}{{ $kept = append $kept . }}{{ end }}
{{- end }}
{{- toJson $kept }}
{{- end }}

{{/* The values in `extraEnv` by their names, as JSON. A value from a secret or a ConfigMap is "unknown". */}}
{{- define "kvorum.userVariables" -}}
{{- $variables := dict }}
{{- range include "kvorum.extraEnv" . | fromJsonArray }}
  {{- $_ := set $variables (toString .name) (ternary (.value | default "" | toString) "unknown" (empty .valueFrom)) }}
{{- end }}
{{- toJson $variables }}
{{- end }}

{{/* The same with `extraFlags`, under the names of their variables. A flag without `=` has the value "true". */}}
{{- define "kvorum.userSettings" -}}
{{- $settings := include "kvorum.userVariables" . | fromJson }}
{{- range .Values.extraFlags }}
  {{- if hasPrefix "-" (toString .) }}
    {{- $_ := set $settings (include "kvorum.variableOf" (toString .)) ((splitn "=" 2 (toString .))._1 | default "true") }}
  {{- end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{/* With `extraEnvFrom`, the chart's defaults as variables, in JSON. The chart cannot know which variables those sources
     have, so its defaults become a source before them: the last source wins. */}}
{{- define "kvorum.defaultsSource" -}}
{{- $defaults := dict }}
{{- if .Values.extraEnvFrom }}
  {{- $_ := set $defaults "KVORUM_AUTO_REPAIR" "true" }}
  {{- if include "kvorum.reclaims" . }}{{ $_ := set $defaults "KVORUM_AUTO_RECLAIM" "true" }}{{ end }}
  {{- range include "kvorum.compactionFlags" . | fromYamlArray }}
    {{- $_ := set $defaults (include "kvorum.variableOf" .) (splitList "=" . | last) }}
  {{- end }}
  {{- range include "kvorum.userSettings" . | fromJson | keys }}{{ $_ := unset $defaults . }}{{ end }}
{{- end }}
{{- toJson $defaults }}
{{- end }}

{{- define "kvorum.compactionFlags" -}}
- --auto-compaction-mode=periodic
- --auto-compaction-retention=1h
{{- end }}

{{/* The flags that the chart gives the server unless a variable replaces them, as a list in YAML. */}}
{{- define "kvorum.defaultFlags" -}}
{{- $scheme := include "kvorum.scheme" . }}
- --listen-client-urls={{ $scheme }}://0.0.0.0:2379
- --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ include "kvorum.domain" . }}:2379
- --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
- --listen-metrics-urls=http://0.0.0.0:2381
- --auto-repair
{{ include "kvorum.compactionFlags" . }}
{{- if .Values.tls.enabled }}
- --cert-file=/etc/kvorum/member/tls.crt
- --key-file=/etc/kvorum/member/tls.key
{{- if include "kvorum.hasClientCertificates" . }}
- --trusted-ca-file=/etc/kvorum/member/ca.crt
- --client-cert-auth
{{- end }}
- --peer-cert-file=/etc/kvorum/member/tls.crt
- --peer-key-file=/etc/kvorum/member/tls.key
- --peer-trusted-ca-file=/etc/kvorum/member/ca.crt
- --peer-client-cert-auth
# No user's certificate has this name, so no client can pose as a member.
- --peer-cert-allowed-hostname={{ include "kvorum.service" . }}
{{- end }}
{{- end }}

{{/* The flags that `kvorumctl member start` gives each member, after all others. */}}
{{- define "kvorum.identityFlags" -}}
[--name, --data-dir, --initial-advertise-peer-urls, --initial-cluster, --initial-cluster-state]
{{- end }}

{{- define "kvorum.forcesNewCluster" -}}
{{- $value := get (include "kvorum.userSettings" . | fromJson) "ETCD_FORCE_NEW_CLUSTER" }}
{{- if not (has (lower $value) (list "" "0" "f" "false")) }}true{{ end }}
{{- end }}
