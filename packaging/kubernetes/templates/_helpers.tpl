{{/* The labels by which the members are selected. Jobs have another name, so that no service leads to them. */}}
{{- define "kvorum.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "kvorum.service" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* What follows a pod's name in its host name. */}}
{{- define "kvorum.domain" -}}
{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The ConfigMap of the installed release as JSON: empty before the installation, and if the cluster is not asked. */}}
{{- define "kvorum.installed" -}}
{{ (lookup "v1" "ConfigMap" .Release.Namespace .Release.Name).data | default dict | toJson }}
{{- end }}

{{- define "kvorum.previousMembers" -}}
{{ (include "kvorum.installed" . | fromJson).members | default .Values.previousMembers | default .Values.members }}
{{- end }}

{{/* The variables with which kvorumctl is root. */}}
{{- define "kvorum.rootEnvironment" -}}
{{- if .Values.tls.enabled }}
- {name: KVORUMCTL_CACERT, value: /etc/kvorum/root/ca.crt}
- {name: KVORUMCTL_CERT, value: /etc/kvorum/root/tls.crt}
- {name: KVORUMCTL_KEY, value: /etc/kvorum/root/tls.key}
{{- else }}
{{- include "kvorum.rootPassword" . }}
{{- end }}
{{- end }}

{{- define "kvorum.rootPassword" -}}
{{- with .Values.auth.rootPasswordSecret }}
- {name: KVORUMCTL_USER, value: root}
- name: KVORUMCTL_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote . }}, key: password}
{{- end }}
{{- end }}

{{/* What the pods of members and jobs have in common. */}}
{{- define "kvorum.pod" -}}
automountServiceAccountToken: false
{{- /* Such variables would be taken for settings, if a service is named kvorum or etcd. */}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "kvorum.container" -}}
image: {{ required "set image to the image of Kvorum that you use, such as kvorum:0.2.0" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The `spec` of a job that runs kvorumctl as root until it succeeds. It takes `chart`, `arguments` and `setsPassword`. */}}
{{- define "kvorum.job" -}}
{{- $arguments := .arguments }}
{{- $setsPassword := .setsPassword }}
{{- with .chart -}}
backoffLimit: 1000
template:
  metadata:
    labels:
      app.kubernetes.io/name: kvorumctl
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  spec:
    {{- include "kvorum.pod" . | nindent 4 }}
    restartPolicy: OnFailure
    containers:
      - name: kvorumctl
        {{- include "kvorum.container" . | nindent 8 }}
        command: {{ prepend $arguments "kvorumctl" | toJson }}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
        env:
          - name: KVORUMCTL_ENDPOINTS
            value: {{ include "kvorum.scheme" . }}://{{ include "kvorum.service" . }}:2379
          {{- include "kvorum.rootEnvironment" . | trim | nindent 10 }}
          {{- if and $setsPassword .Values.tls.enabled }}
          {{- include "kvorum.rootPassword" . | trim | nindent 10 }}
          {{- end }}
        {{- if .Values.tls.enabled }}
        volumeMounts:
          - {name: root, mountPath: /etc/kvorum/root, readOnly: true}
    volumes:
      - name: root
        secret: {secretName: {{ .Release.Name }}-user-root, defaultMode: 0440}
        {{- end }}
{{- end }}
{{- end }}
