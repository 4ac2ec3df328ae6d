{{- if .Values.alerts.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.alerts.labels }}
spec:
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels: {{- include "kvorum.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.alerts.labels }}
spec:
  {{- $selector := printf "job=%q, namespace=%q" .Release.Name .Release.Namespace }}
  {{- .Files.Get "alerts.yaml" | replace `job="kvorum"` $selector | nindent 2 }}
    - name: kvorum-pods
      rules:
        # A member that waits for a node or a volume has no address, and so no `up`.
        - alert: KvorumMemberHasNoPod
          expr: (count(up{ {{- $selector -}} }) or vector(0)) < {{ .Values.members }}
          for: 10m
          labels: {severity: ticket}
          annotations:
            summary: A member of {{ .Release.Name }} in {{ .Release.Namespace }} has no running pod
            description: kubectl describe pod says what it waits for, such as a node or a volume.
{{- end }}
