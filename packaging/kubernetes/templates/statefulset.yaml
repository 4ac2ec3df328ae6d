{{- $name := include "kvorum.fullname" . }}
{{- $scheme := include "kvorum.scheme" . }}
{{- $own := printf "%s://$(POD_NAME).%s" $scheme (include "kvorum.domain" .) }}
{{- $selector := include "kvorum.selectorLabels" . | fromYaml }}
{{- $archive := .Values.archive | default dict }}
{{- $restoreFlags := include "kvorum.restoreFlags" . }}
{{- $restoreClaim := include "kvorum.restoreClaim" . }}
{{- /* A pod can mount a claim only as one volume. */}}
{{- $restoreVolume := ternary "archive" "restore" (eq $restoreClaim (toString $archive.claim)) }}

{{- $defaultsSource := include "kvorum.defaultsSource" . | fromJson }}
{{- $replaced := merge (include "kvorum.userVariables" . | fromJson) $defaultsSource }}
{{- $annotations := dict }}
{{- with include "kvorum.founderCount" . }}{{ $_ := set $annotations "kvorum/founders" . }}{{ end }}

{{- /* Not the service: it leads nowhere while no member is ready, and may still lead to a pod that is gone. */}}
{{- $endpoints := list }}
{{- range until 5 }}
  {{- $endpoints = append $endpoints (print (include "kvorum.memberUrl" (list $ .)) ":2379") }}
{{- end }}

{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if .Values.oneMemberPerNode }}
  {{- $kind := "requiredDuringSchedulingIgnoredDuringExecution" }}
  {{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
  {{- $against := $affinity.podAntiAffinity | default dict }}
  {{- $_ := set $affinity "podAntiAffinity" (set $against $kind (append (get $against $kind | default list) $rule)) }}
{{- end }}
{{- $zones := dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" }}
{{- $_ := set $zones "labelSelector" (dict "matchLabels" $selector) }}

{{- /* A member is not ready without a leader, but restarting it would not help: only /livez restarts it. That page also
       answers while the member reads or receives a large database, but not during a restore, which gets a day. */}}
{{- $probes := dict }}
{{- $_ := set $probes "startupProbe" (list "/livez" 5 5 (ternary 120 17280 (empty $restoreFlags))) }}
{{- $_ := set $probes "livenessProbe" (list "/livez" 10 10 6) }}
{{- $_ := set $probes "readinessProbe" (list "/readyz" 5 10 2) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "kvorum.metadata" (dict "chart" .) | nindent 2 }}
spec:
  serviceName: {{ $name }}{{ include "kvorum.headlessSuffix" . }}
  replicas: {{ include "kvorum.replicas" . }}
  # The first members must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata: {{- include "kvorum.podMetadata" (dict "chart" . "labels" $selector "annotations" $annotations) | nindent 6 }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      {{- with include "kvorum.serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: {{ (.Values.serviceAccount).automount | default false }}
      # A stopping member hands over leadership, and completes what it has begun.
      terminationGracePeriodSeconds: 60
      {{- with $affinity }}
      # With oneMemberPerNode, a pod stays Pending until it has a node of its own. For a trial on one node, set members=1.
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints: {{ .Values.topologySpreadConstraints | default (list $zones) | toJson }}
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
            {{- $restoreFlags | indent 12 }}
            - --
            - kvorum
            {{- range include "kvorum.defaultFlags" . | fromYamlArray }}
            {{- if not (hasKey $replaced (include "kvorum.variableOf" .)) }}
            - {{ . }}
            {{- end }}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - --require-auth
            {{- if include "kvorum.mountsPassword" . }}
            - --root-password-file={{ include "kvorum.passwordFile" . }}
            {{- end }}
            {{- end }}
            {{- with $archive.url | default (and $archive.claim "/var/lib/archive") }}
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
                configMapKeyRef: {name: {{ quote $name }}, key: founders}
            {{- if not (hasKey $replaced "KVORUMCTL_ENDPOINTS") }}
            # For `kubectl exec`.
            - name: KVORUMCTL_ENDPOINTS
              value: {{ $own }}:2379
            {{- end }}
            {{- include "kvorum.rootEnvironment" . | indent 12 }}
            {{- if and .Values.extraEnvFrom (not (hasKey (include "kvorum.userSettings" . | fromJson) "ETCD_FORCE_NEW_CLUSTER")) }}
            # The chart cannot refuse this variable in extraEnvFrom, where it would make each pod a cluster of its own.
            - {name: ETCD_FORCE_NEW_CLUSTER, value: "false"}
            {{- end }}
            {{- if and (include "kvorum.reclaims" .) (not (hasKey $replaced "KVORUM_AUTO_RECLAIM")) }}
            - {name: KVORUM_AUTO_RECLAIM, value: "true"}
            {{- end }}
            {{- range include "kvorum.extraEnv" . | fromJsonArray }}
            - {{ toJson . }}
            {{- end }}
          {{- if or $archive.credentialsSecret .Values.extraEnvFrom }}
          envFrom:
            {{- if $defaultsSource }}
            - configMapRef: {name: {{ $name }}-defaults}
            {{- end }}
            {{- with $archive.credentialsSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
            {{- range .Values.extraEnvFrom }}
            - {{ toJson . }}
            {{- end }}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          {{- range $probe, $default := $probes }}
          {{- $times := dict "periodSeconds" (index $default 1) "timeoutSeconds" (index $default 2) "failureThreshold" (index $default 3) }}
          {{ $probe }}:
            httpGet: {port: metrics, path: {{ first $default }}}
            {{- mergeOverwrite $times (get $.Values $probe | default dict) | toYaml | nindent 12 }}
          {{- end }}
          resources: {{ include "kvorum.resources" . }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            - {name: temporary, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: member, mountPath: /etc/kvorum/member, readOnly: true}
            {{- end }}
            {{- include "kvorum.rootMounts" . | indent 12 }}
            {{- if $archive.claim }}
            - {name: archive, mountPath: /var/lib/archive}
            {{- end }}
            {{- if $restoreClaim }}
            - {name: {{ $restoreVolume }}, mountPath: /var/lib/restore, readOnly: true}
            {{- end }}
            {{- if (.Values.restore).identitySecret }}
            - {name: restore-identity, mountPath: /etc/kvorum/restore, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: temporary
          emptyDir: {}
        {{- if not (include "kvorum.hasVolume" .) }}
        - name: data
          emptyDir: {sizeLimit: {{ quote .Values.volume.size }}}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: member
          secret: {secretName: {{ $name }}-member, defaultMode: 0440}
        {{- end }}
        {{- include "kvorum.rootVolumes" . | indent 8 }}
        {{- with $archive.claim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- if and $restoreClaim (eq $restoreVolume "restore") }}
        - name: restore
          persistentVolumeClaim: {claimName: {{ quote $restoreClaim }}, readOnly: true}
        {{- end }}
        {{- with (.Values.restore).identitySecret }}
        # Optional, so that the private key can be deleted after the restore.
        - name: restore-identity
          secret: {secretName: {{ quote . }}, defaultMode: 0440, optional: true}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  {{- if include "kvorum.hasVolume" . }}
  # Kubernetes refuses every change here, so the claims get no labels or annotations. It adds apiVersion and kind
  # itself, which Argo CD would show as a difference.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- $class := include "kvorum.storageClass" . }}
        {{- if ne $class "null" }}
        storageClassName: {{ $class }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.volume.size }}
  {{- end }}
