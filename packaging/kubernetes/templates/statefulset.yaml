{{- $scheme := include "kvorum.scheme" . }}
{{- $own := printf "%s://$(POD_NAME).%s" $scheme (include "kvorum.domain" .) }}
{{- /* Not the service: it leads nowhere while no member is ready, and may still lead to a pod that is gone. */}}
{{- $endpoints := list }}
{{- range until 5 }}
  {{- $endpoints = append $endpoints (printf "%s://%s-%d.%s:2379" $scheme $.Release.Name . (include "kvorum.domain" $)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-members
  replicas: {{ .Values.members }}
  # The first members must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "kvorum.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kvorum.labels" . | nindent 8 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # A stopping member hands over leadership, and completes what it has begun.
      terminationGracePeriodSeconds: 60
      {{- if .Values.oneMemberPerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "kvorum.labels" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "kvorum.labels" . | nindent 14 }}
      containers:
        - name: kvorum
          {{- include "kvorum.container" . | nindent 10 }}
          command:
            - kvorumctl
            - member
            - start
            - $(POD_NAME)
            - --endpoints={{ join "," $endpoints }}
            - --peer-urls={{ $own }}:2380
            - --data-dir=/var/lib/kvorum/data
            - --founders=$(FOUNDERS)
            - --
            - kvorum
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $own }}:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --auto-repair
            - --auto-compaction-mode=periodic
            - --auto-compaction-retention=1h
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/kvorum/member/tls.crt
            - --key-file=/etc/kvorum/member/tls.key
            - --trusted-ca-file=/etc/kvorum/member/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/kvorum/member/tls.crt
            - --peer-key-file=/etc/kvorum/member/tls.key
            - --peer-trusted-ca-file=/etc/kvorum/member/ca.crt
            - --peer-client-cert-auth
            # No user's certificate has this name, so no client can pose as a member.
            - --peer-cert-allowed-hostname={{ include "kvorum.service" . }}
            {{- end }}
            {{- with .Values.archive.url | default (and .Values.archive.claim "/var/lib/archive") }}
            - {{ printf "--archive=%s" . | quote }}
            {{- end }}
            {{- range .Values.extraFlags }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: FOUNDERS
              valueFrom:
                configMapKeyRef: {name: {{ .Release.Name }}, key: founders}
            # For `kubectl exec`.
            - name: KVORUMCTL_ENDPOINTS
              value: {{ $own }}:2379
            {{- include "kvorum.rootEnvironment" . | trim | nindent 12 }}
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member is not ready without a leader, but restarting it would not help: only /livez restarts it. That page also
          # answers while the member reads or receives a large database.
          startupProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 2
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: temporary, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: member, mountPath: /etc/kvorum/member, readOnly: true}
            - {name: root, mountPath: /etc/kvorum/root, readOnly: true}
            {{- end }}
            {{- if .Values.archive.claim }}
            - {name: archive, mountPath: /var/lib/archive}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: temporary
          emptyDir: {}
        {{- if .Values.tls.enabled }}
        - name: member
          secret: {secretName: {{ .Release.Name }}-member, defaultMode: 0440}
        - name: root
          secret: {secretName: {{ .Release.Name }}-user-root, defaultMode: 0440}
        {{- end }}
        {{- with .Values.archive.claim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.volume.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.volume.size }}
