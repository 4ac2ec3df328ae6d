{{- $installed := include "kvorum.installed" . | fromJson }}
{{- $previous := include "kvorum.previousMembers" . | int }}
{{- $members := int .Values.members }}
{{- $scheme := include "kvorum.scheme" . }}

{{- if gt (len .Release.Name) 40 }}
  {{- fail "the release's name may have at most 40 characters" }}
{{- end }}
{{- if and $installed (ne $installed.scheme $scheme) }}
  {{- fail "tls.enabled cannot be changed, because the members know each other by their URLs: restore a backup into a new release" }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.tls.enabled) (not .Values.auth.rootPasswordSecret) }}
  {{- fail "without TLS, auth.enabled needs auth.rootPasswordSecret: a secret with the key password" }}
{{- end }}
{{- if and .Values.archive.url .Values.archive.claim }}
  {{- fail "set either archive.url or archive.claim" }}
{{- end }}

{{- $claims := list }}
{{- range until 5 }}
  {{- $claim := printf "data-%s-%d" $.Release.Name . }}
  {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
    {{- $claims = append $claims $claim }}
    {{- if and $installed (ge . $previous) (lt . $members) }}
      {{- fail (printf "the claim %s is that of a removed member, which can never start again: delete it first" $claim) }}
    {{- else if and (not $installed) (ge . $members) }}
      {{- fail (printf "the claim %s may hold a member: install with the earlier number of members, or delete it" $claim) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* A rollout ends the last pod whatever the others do. One that is under way is stuck at that pod, and may go on. */}}
{{- $status := (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name).status | default dict }}
{{- $ready := int $status.readyReplicas }}
{{- $isAtQuorum := and (lt $ready $previous) (eq $ready (int (add1 (div $previous 2)))) }}
{{- if and $isAtQuorum (eq (toString $status.currentRevision) (toString $status.updateRevision)) (not .Values.allowDowntime) }}
  {{- fail (printf "only %d of %d members are ready, so a restart would cost the quorum: mend the others, or set allowDowntime" $ready $previous) }}
{{- end }}

{{- /* Members without data must never form another cluster while theirs is down. So there are founders only as long as
       nothing shows that a cluster exists: claims before the installation, a ready member, or a change of size. */}}
{{- $mayFound := ternary (not (empty $installed.founders)) (empty $claims) (not (empty $installed)) }}
{{- $founders := list }}
{{- if and $mayFound (not $ready) (eq $previous $members) (not .Values.previousMembers) }}
  {{- range until $members }}
    {{- $pod := printf "%s-%d" $.Release.Name . }}
    {{- $founders = append $founders (printf "%s=%s://%s.%s:2380" $pod $scheme $pod (include "kvorum.domain" $)) }}
  {{- end }}
{{- end }}
# All that depends on the size is here and not in the pods, so that a change of size restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
data:
  members: {{ quote $members }}
  scheme: {{ $scheme }}
  founders: {{ join "," $founders | quote }}
---
# The members' own names. They need them before they are ready: only together can they become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kvorum.labels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
# What clients use: it leads to a member that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  selector: {{- include "kvorum.labels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
# Nodes are drained one after another, and only while all members are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvorum.labels" . | nindent 6 }}
