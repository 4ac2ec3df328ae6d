{{- $service := .Values.service | default dict }}
{{- include "kvorum.warnings" . | replace "\n" "\n# " }}
# All that depends on the size is here and not in the pods, so that a change of size restarts no member. The next
# upgrade compares its values with the other keys.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "kvorum.metadata" (dict "chart" .) | nindent 2 }}
data:
  members: {{ int .Values.members | quote }}
  founders: {{ include "kvorum.founders" . | quote }}
  scheme: {{ include "kvorum.scheme" . }}
  domain: {{ include "kvorum.domain" . }}
  passwordSecret: {{ and .Values.auth.enabled .Values.auth.rootPasswordSecret | default "" | quote }}
  {{- if include "kvorum.reclaims" . }}
  reclaims: "true"
  {{- end }}
  restore: {{ with include "kvorum.restoreFlags" . }}{{ sha256sum . | quote }}{{ else }}""{{ end }}
{{- with include "kvorum.defaultsSource" . | fromJson }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "kvorum.metadata" (dict "chart" $ "suffix" "-defaults") | nindent 2 }}
data: {{- toYaml . | nindent 2 }}
{{- end }}
---
# The members' own names. They need them before they are ready: only together can they become ready.
apiVersion: v1
kind: Service
metadata: {{- include "kvorum.metadata" (dict "chart" . "suffix" (include "kvorum.headlessSuffix" .)) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kvorum.selectorLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
# What clients use: it leads to a member that is ready.
apiVersion: v1
kind: Service
metadata: {{- include "kvorum.metadata" (dict "chart" . "annotations" $service.annotations) | nindent 2 }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector: {{- include "kvorum.selectorLabels" . | nindent 4 }}
  ports:
    - name: client
      port: {{ include "kvorum.servicePort" . }}
      targetPort: 2379
      {{- with $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
# Nodes are drained one after another, and only while all members are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "kvorum.metadata" (dict "chart" .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvorum.selectorLabels" . | nindent 6 }}
{{- if (.Values.serviceAccount).create }}
{{- $metadata := include "kvorum.metadata" (dict "chart" . "annotations" .Values.serviceAccount.annotations) | fromYaml }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- set $metadata "name" (include "kvorum.serviceAccountName" .) | toYaml | nindent 2 }}
{{- end }}
{{- if ne (include "kvorum.namespace" .) .Release.Namespace }}
---
# Lets an upgrade find the members although its values name another namespace.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvorum.fullname" . }}-location
  namespace: {{ include "kvorum.scalar" .Release.Namespace }}
data:
  namespace: {{ include "kvorum.namespace" . | quote }}
{{- end }}
