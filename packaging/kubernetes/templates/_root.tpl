{{/* How the pods of the members and of the jobs get root's certificate and password. */}}

{{- define "kvorum.rootPasswordKey" -}}
{{ .Values.auth.rootPasswordKey | default "password" }}
{{- end }}

{{/* The stored secret with the password, as JSON. Empty if the cluster is not asked. */}}
{{- define "kvorum.passwordSecret" -}}
{{- with .Values.auth.rootPasswordSecret }}{{ lookup "v1" "Secret" (include "kvorum.namespace" $) . | toJson }}{{ else }}{}{{ end }}
{{- end }}

{{- define "kvorum.secretHasLineBreak" -}}
{{- $data := (include "kvorum.passwordSecret" . | fromJson).data | default dict }}
{{- if get $data (include "kvorum.rootPasswordKey" .) | b64dec | hasSuffix "\n" }}true{{ end }}
{{- end }}

{{/* Whether the secret was deleted after root got its password. Pods that log in by certificate do without it. A
     parent chart may be about to create the secret. */}}
{{- define "kvorum.isSecretDeleted" -}}
{{- $isMissing := and .Values.auth.rootPasswordSecret (not (include "kvorum.passwordSecret" . | fromJson)) }}
{{- $hasRun := and .Chart.IsRoot ((include "kvorum.installedSet" . | fromJson).status).readyReplicas }}
{{- $isKept := eq (toString .Values.auth.rootPasswordSecret) (toString (include "kvorum.installed" . | fromJson).passwordSecret) }}
{{- if and $isMissing $hasRun $isKept (include "kvorum.hasClientCertificates" .) }}true{{ end }}
{{- end }}

{{/* Whether a line break at the end of the secret is part of root's stored password, because the installed pods get the
     secret only in a variable. They keep the variable until the secret is corrected. */}}
{{- define "kvorum.passwordHasLineBreak" -}}
{{- $variables := (include "kvorum.installedContainer" . | fromJson).env }}
{{- $hasFile := false }}
{{- range $variables }}{{ if eq .name "KVORUMCTL_PASSWORD_FILE" }}{{ $hasFile = true }}{{ end }}{{ end }}
{{- range $variables }}
  {{- if and (not $hasFile) (eq .name "KVORUMCTL_PASSWORD") (eq (toString ((.valueFrom).secretKeyRef).name) (toString $.Values.auth.rootPasswordSecret)) }}
    {{- include "kvorum.secretHasLineBreak" $ }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "kvorum.mountsPassword" -}}
{{- $isNeeded := or .Values.auth.enabled (not (include "kvorum.hasClientCertificates" .)) }}
{{- if and .Values.auth.rootPasswordSecret $isNeeded (not (include "kvorum.isSecretDeleted" .)) }}true{{ end }}
{{- end }}

{{/* The volume and the file with the password. They avoid the names of the user's own volumes. */}}
{{- define "kvorum.passwordVolume" -}}
{{- range .Values.extraVolumes }}{{ if eq (toString .name) "root-password" }}kvorum-{{ end }}{{ end }}root-password
{{- end }}

{{- define "kvorum.passwordFile" -}}
{{- $folder := "/etc/kvorum/password" }}
{{- range .Values.extraVolumeMounts }}
  {{- if regexMatch "^/etc/kvorum/password(/|$)" (toString .mountPath) }}{{ $folder = "/etc/kvorum/root-password" }}{{ end }}
{{- end }}
{{- $folder }}/root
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
- {name: KVORUMCTL_PASSWORD_FILE, value: {{ include "kvorum.passwordFile" . }}}
{{- end }}
{{- end }}
{{- end }}

{{/* The mounts and the volumes with root's certificate and password. */}}
{{- define "kvorum.rootMounts" -}}
{{- if .Values.tls.enabled }}
- {name: root, mountPath: /etc/kvorum/root, readOnly: true}
{{- end }}
{{- if include "kvorum.mountsPassword" . }}
- {name: {{ include "kvorum.passwordVolume" . }}, mountPath: {{ include "kvorum.passwordFile" . | dir }}, readOnly: true}
{{- end }}
{{- end }}

{{- define "kvorum.rootVolumes" -}}
{{- if .Values.tls.enabled }}
- name: root
  secret: {secretName: {{ include "kvorum.fullname" . }}-user-root, defaultMode: 0440}
{{- end }}
{{- if include "kvorum.mountsPassword" . }}
- name: {{ include "kvorum.passwordVolume" . }}
  secret:
    secretName: {{ quote .Values.auth.rootPasswordSecret }}
    items: [{key: {{ include "kvorum.rootPasswordKey" . | quote }}, path: root}]
    defaultMode: 0440
{{- end }}
{{- end }}
