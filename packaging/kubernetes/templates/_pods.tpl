{{/* What the pods of the members and of the job have in common. */}}

{{/* The `metadata` of a pod. It takes `chart`, and the `labels` that identify the pod. */}}
{{- define "kvorum.podMetadata" -}}
{{- $values := .chart.Values -}}
labels: {{ include "kvorum.texts" (list .labels $values.podLabels $values.commonLabels) }}
{{- with include "kvorum.texts" (list $values.podAnnotations $values.commonAnnotations) | fromJson }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "kvorum.pod" -}}
{{- $pullSecrets := list }}
{{- range concat (.Values.imagePullSecrets | default list) ((.Values.global).imagePullSecrets | default list) }}
  {{- $pullSecrets = append $pullSecrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- /* Such variables would be taken for settings, if a service is named kvorum or etcd. */ -}}
enableServiceLinks: false
securityContext: {{ toJson (.Values.podSecurityContext | default dict) }}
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
securityContext: {{ mergeOverwrite $security (.Values.securityContext | default dict) | toJson }}
{{- end }}

{{- define "kvorum.rootPasswordKey" -}}
{{ .Values.auth.rootPasswordKey | default "password" }}
{{- end }}

{{/* Whether a line break at the end of the secret is part of root's password. Chart 0.1.0 made it so, because it gave
     the password to its pods in a variable. Such a release keeps the variable until the secret is corrected. */}}
{{- define "kvorum.passwordHasLineBreak" -}}
{{- range (((include "kvorum.installedSet" . | fromJson).spec).template).spec | default dict | dig "containers" list }}
  {{- range .env }}
    {{- if and (eq .name "KVORUMCTL_PASSWORD") (eq (toString ((.valueFrom).secretKeyRef).name) $.Values.auth.rootPasswordSecret) }}
      {{- $data := (lookup "v1" "Secret" (include "kvorum.namespace" $) $.Values.auth.rootPasswordSecret).data | default dict }}
      {{- if get $data (include "kvorum.rootPasswordKey" $) | b64dec | hasSuffix "\n" }}true{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The variables with which kvorumctl is root. */}}
{{- define "kvorum.rootEnvironment" -}}
{{- if .Values.tls.enabled }}
- {name: KVORUMCTL_CACERT, value: /etc/kvorum/root/ca.crt}
{{- end }}
{{- if include "kvorum.hasClientCertificates" . }}
- {name: KVORUMCTL_CERT, value: /etc/kvorum/root/tls.crt}
- {name: KVORUMCTL_KEY, value: /etc/kvorum/root/tls.key}
{{- else if .Values.auth.rootPasswordSecret }}
- {name: KVORUMCTL_USER, value: root}
{{- if include "kvorum.passwordHasLineBreak" . }}
- name: KVORUMCTL_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote .Values.auth.rootPasswordSecret }}, key: {{ include "kvorum.rootPasswordKey" . | quote }}}
{{- else }}
- {name: KVORUMCTL_PASSWORD_FILE, value: /etc/kvorum/password/root}
{{- end }}
{{- end }}
{{- end }}

{{/* The mounts and the volumes with root's certificate and password. */}}
{{- define "kvorum.rootMounts" -}}
{{- if .Values.tls.enabled }}
- {name: root, mountPath: /etc/kvorum/root, readOnly: true}
{{- end }}
{{- if .Values.auth.rootPasswordSecret }}
- {name: root-password, mountPath: /etc/kvorum/password, readOnly: true}
{{- end }}
{{- end }}

{{- define "kvorum.rootVolumes" -}}
{{- if .Values.tls.enabled }}
- name: root
  secret: {secretName: {{ include "kvorum.fullname" . }}-user-root, defaultMode: 0440}
{{- end }}
{{- with .Values.auth.rootPasswordSecret }}
- name: root-password
  secret:
    secretName: {{ quote . }}
    items: [{key: {{ include "kvorum.rootPasswordKey" $ | quote }}, path: root}]
    defaultMode: 0440
{{- end }}
{{- end }}
